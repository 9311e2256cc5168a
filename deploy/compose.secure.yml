# Adds TLS, logins and ACLs to the cluster of docker-compose.yml; see docs/operate/security.md.
#
#     export COMPOSE_FILE=docker-compose.yml:deploy/compose.secure.yml
#     docker compose up --build --wait
#     docker compose cp kbroker-1:/secrets/credentials .
#
# The settings name their files relative to /secrets, so the copy works in your directory too.

x-secured: &secured
  working_dir: /secrets
  depends_on:
    secrets:
      condition: service_completed_successfully

# ZKSERVER_INSECURE stays for the HTTP port, which has no login and is not published.
x-secured-zkserver: &zkserver
  <<: *secured
  environment:
    ZKSERVER_CONFIG: zkserver/settings.toml
  volumes: ["zkserver-secrets:/secrets/zkserver:ro"]

x-secured-kbroker: &kbroker
  <<: *secured
  environment:
    DUOLOG_COMMAND_CONFIG: credentials/client.properties
    KBROKER_CONFIG: kbroker/settings.toml
    KBROKER_INSECURE: "false"
    KBROKER_METRICS_HOST: 0.0.0.0
    KBROKER_LISTENER_SECURITY_PROTOCOL_MAP: INTERNAL:SASL_SSL,HOST:SASL_SSL
  volumes: ["kbroker-secrets:/secrets/kbroker:ro", "credentials:/secrets/credentials:ro"]

# Users log in with their own credentials, over HTTP: add HTTPS before you publish these ports further.
# Both servers ignore the administrator's password. The console uses the administrator's certificate
# for the znodes, on behalf of users with ALTER on the cluster.
x-secured-web: &web
  <<: *secured
  environment:
    DUOLOG_COMMAND_CONFIG: credentials/client.properties
  volumes: ["credentials:/secrets/credentials:ro"]

services:
  secrets:  # each start renews the certificates, and keeps the authority and the passwords
    image: duolog:local
    pull_policy: never
    network_mode: none
    read_only: true
    cap_drop: [ALL]
    working_dir: /secrets
    command: >-
      duolog secure . --bootstrap-servers 127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094
      --host kbroker-1,kbroker-2,kbroker-3,zkserver-1,zkserver-2,zkserver-3
    volumes:
      - authority:/secrets/authority
      - credentials:/secrets/credentials
      - kbroker-secrets:/secrets/kbroker
      - zkserver-secrets:/secrets/zkserver
  zkserver-1: *zkserver
  zkserver-2: *zkserver
  zkserver-3: *zkserver
  kbroker-1: *kbroker
  kbroker-2: *kbroker
  kbroker-3: *kbroker
  console: *web
  registry: *web

volumes:
  authority:
  credentials:
  kbroker-secrets:
  zkserver-secrets:
