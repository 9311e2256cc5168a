"""Translates between Kafka's wire protocol and the messages of duolog's own (native) protocol.

The request handlers of kbroker work with native messages, and this package lets them serve Kafka's
clients too. A broker creates two kinds of objects for this:

    connection  ServerConnection(scratch, new_length_prefixed_decoder=new_kafka_decoder)
    codec       KafkaCodec(served=handlers, topic_name=name_of_topic_id), one for all connections

The broker then makes the calls on the left for each request. The right side says what they return.
"Pieces" are the byte strings that make up a response.

    call = codec.read(frame)           returns a KafkaCall (key, name, message, client_id, header),
                                       or the pieces of a response that needs no handler; after a
                                       DecodeError the connection must be closed
    codec.response(call, message)      returns the pieces of the response frame
    codec.error(call, code, text)      returns the pieces of an error response

The class `KafkaDecoder` splits the bytes of a connection into the frames that `codec.read` takes. A
Produce request with `acks` 0 gets no response. Responses must be sent in the order of the requests.
"""
