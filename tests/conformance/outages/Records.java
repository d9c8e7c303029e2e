import java.time.Duration;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.IntegerDeserializer;
import org.apache.kafka.common.serialization.IntegerSerializer;

/** As records.py. This producer is idempotent, so each number must arrive once and in order. */
public class Records {
    static void report(String activity, Exception error) {
        System.out.println(error == null ? activity : "error " + activity + ": " + error);
    }

    public static void main(String[] arguments) throws Exception {
        var topic = arguments[0];
        var settings = new Properties();
        for (var argument : List.of(arguments).subList(1, arguments.length)) {
            settings.put(argument.split("=")[0], argument.split("=")[1]);
        }
        var producer = new KafkaProducer<>(settings, new IntegerSerializer(), new IntegerSerializer());
        settings.put("group.id", topic);
        settings.put("auto.offset.reset", "earliest");
        var consumer = new KafkaConsumer<>(settings, new IntegerDeserializer(), new IntegerDeserializer());
        consumer.subscribe(List.of(topic));
        var count = new AtomicInteger();
        var producing = new Thread(() -> {
            try {
                for (; System.in.available() == 0; Thread.sleep(250)) {
                    producer.send(new ProducerRecord<>(topic, count.getAndIncrement()), (sent, error) -> report("produce", error));
                }
            } catch (Exception error) {
                report("produce", error);
            }
        });
        producing.start();
        for (int next = 0; producing.isAlive() || next < count.get(); ) {
            var records = consumer.poll(Duration.ofMillis(200));
            for (var record : records) {
                // After a rebalance, a consumer reads again from its last commit.
                if (record.value() != record.offset() || record.value() > next) {
                    System.out.println("error consume: offset " + record.offset() + " has " + record.value());
                }
                next = record.value() + 1;
            }
            if (!records.isEmpty()) {
                report("consume", null);
                consumer.commitAsync((offsets, error) -> report("commit", error));
            }
        }
        consumer.close();
        producer.close();
    }
}
