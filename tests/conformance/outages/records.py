"""librdkafka produces numbers, and consumes them in a group. Arguments: TOPIC SETTING=VALUE...

After a line of input, it checks that it has consumed each number.
"""

import select
import sys

from confluent_kafka import Consumer, Producer

topic, *arguments = sys.argv[1:]
settings = dict(argument.split("=", 1) for argument in arguments)


def report(activity):
    return lambda error, _: print(f"error {activity}: {error}" if error else activity, flush=True)


producer = Producer(settings)
own = {"group.id": topic, "auto.offset.reset": "earliest", "on_commit": report("commit")}
consumer = Consumer(settings | own)
consumer.subscribe([topic])
count, missing, is_open = 0, set(), True
while is_open or missing:
    is_open = is_open and not select.select([sys.stdin], [], [], 0.2)[0]
    if is_open:
        producer.produce(topic, str(count), on_delivery=report("produce"))
        missing.add(count)
        count += 1
    producer.poll(0)
    records = [record for record in consumer.consume(1000, 0.05) if not record.error()]
    if records:
        missing -= {int(record.value()) for record in records}
        print("consume", flush=True)
        consumer.commit()
consumer.close()
