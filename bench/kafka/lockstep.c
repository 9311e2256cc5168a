/* Repeats Produce requests on many connections, each with one request in flight.
 *
 *     lockstep PORT CONNECTIONS COUNT REQUEST_BYTES RESPONSE_BYTES ERROR_AT < REQUESTS
 *
 * Ends after COUNT responses. Fails if one has another size, or an error code at ERROR_AT.
 */
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <unistd.h>

constexpr int TIMEOUT_MS = 60'000;
constexpr int MAX_EVENTS = 64;

static void require(bool holds, const char *problem) {
    if (holds) return;
    fprintf(stderr, "%s\n", problem);
    exit(1);
}

static int connect_to(long port) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    int connection = socket(AF_INET, SOCK_STREAM, 0), on = 1;
    require(!connect(connection, (struct sockaddr *)&address, sizeof address), "cannot connect");
    setsockopt(connection, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    return connection;
}

static char requests[1 << 20];
static long request_bytes, kind_count, sent_count;

static void send_next(int connection) {
    const char *request = requests + sent_count++ % kind_count * request_bytes;
    require(write(connection, request, (size_t)request_bytes) == request_bytes, "cannot send");
}

int main(int argument_count, char **arguments) {
    require(argument_count == 7, "expected six arguments");
    long connection_count = atol(arguments[2]), count = atol(arguments[3]);
    long response_bytes = atol(arguments[5]), error_at = atol(arguments[6]);
    request_bytes = atol(arguments[4]);
    kind_count = (long)fread(requests, 1, sizeof requests, stdin) / request_bytes;
    require(kind_count > 0 && response_bytes <= 1024, "no request, or a large response");

    int poller = epoll_create1(0);
    while (sent_count < connection_count && sent_count < count) {
        struct epoll_event event = {.events = EPOLLIN, .data.fd = connect_to(atol(arguments[1]))};
        epoll_ctl(poller, EPOLL_CTL_ADD, event.data.fd, &event);
        send_next(event.data.fd);
    }

    for (long answered_count = 0; answered_count < count;) {
        struct epoll_event events[MAX_EVENTS];
        int ready_count = epoll_wait(poller, events, MAX_EVENTS, TIMEOUT_MS);
        require(ready_count > 0, "no response");
        for (int at = 0; at < ready_count; at++, answered_count++) {
            unsigned char response[1024];
            long size = recv(events[at].data.fd, response, (size_t)response_bytes, MSG_WAITALL);
            require(size == response_bytes && response[3] == (size - 4) % 256, "a wrong response");
            require(!response[error_at], "a record was refused");
            if (sent_count < count) send_next(events[at].data.fd);
        }
    }
}
