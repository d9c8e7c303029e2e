"""A client of test_clients.py and test_restore.py on librdkafka or kafka-python, as its first argument selects."""

import contextlib
import os
import sys

import confluent_kafka
import kafka

library, action, topic, *arguments = sys.argv[1:]
settings = {"bootstrap.servers": os.environ["SERVERS"]}
if mechanism := os.environ.get("MECHANISM"):
    settings |= {"security.protocol": "SASL_SSL", "sasl.mechanism": mechanism}
    ours = library == "librdkafka"
    settings["ssl.ca.location" if ours else "ssl.cafile"] = os.environ["CA"]
    settings["sasl.username" if ours else "sasl.plain.username"] = os.environ["NAME"]
    settings["sasl.password" if ours else "sasl.plain.password"] = os.environ["PASSWORD"]
if action == "consume":
    settings |= {"group.id": arguments[0], "auto.offset.reset": "earliest"}
if action == "follow" and arguments:
    settings["group.id"] = arguments[0]
keywords = {key.replace(".", "_"): value for key, value in settings.items()}
keywords["bootstrap_servers"] = keywords["bootstrap_servers"].split(",")

if action == "produce":
    records = [line.rstrip(b"\n").split(b":") for line in sys.stdin.buffer]
    for codec in arguments:
        own = [(key, value) for key, value in records if key.startswith(codec.encode())]
        if library == "librdkafka":
            producer, errors = confluent_kafka.Producer(settings | {"compression.type": codec}), []
            for key, value in own:
                producer.produce(topic, value, key, on_delivery=lambda error, _: errors.append(error))
            assert producer.flush() == 0 and not any(errors), errors
        else:
            compression = None if codec == "none" else codec
            producer = kafka.KafkaProducer(compression_type=compression, **keywords)
            for sent in [producer.send(topic, value, key) for key, value in own]:
                sent.get()
            producer.close()
elif action == "send" and library == "librdkafka":
    producer = confluent_kafka.Producer(settings | {"enable.idempotence": True})
    for line in sys.stdin:
        producer.produce(topic, line.strip(), on_delivery=lambda error, sent: print(error or sent.value().decode(), flush=True))
        producer.flush()
elif action == "send":
    producer = kafka.KafkaProducer(enable_idempotence=True, **keywords)
    for line in sys.stdin:
        producer.send(topic, line.strip().encode()).get()
        print(line.strip(), flush=True)
elif action == "follow" and library == "librdkafka":
    consumer = confluent_kafka.Consumer({"group.id": "alone"} | settings)
    consumer.subscribe([topic]) if arguments else consumer.assign([confluent_kafka.TopicPartition(topic, 0)])
    while record := consumer.poll():
        print(record.error() or record.value().decode(), flush=True)
elif action == "follow":
    consumer = kafka.KafkaConsumer(topic, **keywords)
    while True:
        # It raises this in any outage of all brokers.
        with contextlib.suppress(kafka.errors.KafkaConnectionError):
            for records in consumer.poll(1000).values():
                print(*(record.value.decode() for record in records), sep="\n", flush=True)
elif library == "librdkafka":
    consumer = confluent_kafka.Consumer(settings)
    consumer.subscribe([topic])
    for _ in range(int(arguments[1])):
        record = consumer.poll()
        assert not record.error(), record.error()
        print(f"{record.key().decode()}:{record.value().decode()}")
    consumer.close()
else:
    consumer = kafka.KafkaConsumer(topic, **keywords)
    for _, record in zip(range(int(arguments[1])), consumer):
        print(f"{record.key.decode()}:{record.value.decode()}")
    consumer.close()
