import java.io.BufferedReader;
import java.io.FileReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Sends each line of its input through a topic, and prints it with the producer's number of re-authentications. */
public class Echo {
    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        settings.load(new FileReader(arguments[0]));
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
                var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("java"));
            var input = new BufferedReader(new InputStreamReader(System.in));
            for (String line; (line = input.readLine()) != null; ) {
                producer.send(new ProducerRecord<>("java", line)).get();
                var records = consumer.poll(Duration.ofSeconds(60));
                var logins = producer.metrics().values().stream()
                        .filter(metric -> metric.metricName().name().equals("successful-reauthentication-total"))
                        .mapToDouble(metric -> (Double) metric.metricValue()).sum();
                System.out.println(records.iterator().next().value() + " " + (int) logins);
            }
        }
    }
}
