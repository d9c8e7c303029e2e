import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** A client of test_clients.py and test_restore.py. */
public class Client {
    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        settings.put("bootstrap.servers", System.getenv("SERVERS"));
        var mechanism = System.getenv("MECHANISM");
        if (mechanism != null) {
            var module = mechanism.equals("PLAIN") ? "plain.PlainLoginModule" : "scram.ScramLoginModule";
            settings.put("security.protocol", "SASL_SSL");
            settings.put("ssl.truststore.type", "PEM");
            settings.put("ssl.truststore.location", System.getenv("CA"));
            settings.put("sasl.mechanism", mechanism);
            settings.put("sasl.jaas.config", "org.apache.kafka.common.security.%s required username=\"%s\" password=\"%s\";"
                    .formatted(module, System.getenv("NAME"), System.getenv("PASSWORD")));
        }
        if (arguments[0].equals("produce")) {
            produce(settings, arguments[1], List.of(arguments).subList(2, arguments.length));
        } else if (arguments[0].equals("send")) {
            send(settings, arguments[1]);
        } else if (arguments[0].equals("follow")) {
            follow(settings, arguments[1], arguments.length > 2 ? arguments[2] : null);
        } else {
            settings.put("group.id", arguments[2]);
            settings.put("auto.offset.reset", "earliest");
            consume(settings, arguments[1], Integer.parseInt(arguments[3]));
        }
    }

    static void produce(Properties settings, String topic, List<String> codecs) throws Exception {
        var records = new BufferedReader(new InputStreamReader(System.in)).lines().map(line -> line.split(":")).toList();
        for (var codec : codecs) {
            settings.put("compression.type", codec);
            try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
                var own = records.stream().filter(record -> record[0].startsWith(codec));
                for (var sent : own.map(record -> producer.send(new ProducerRecord<>(topic, record[0], record[1]))).toList()) {
                    sent.get();
                }
            }
        }
    }

    static void send(Properties settings, String topic) throws Exception {
        var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        var lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = lines.readLine()) != null; System.out.println(line)) {
            producer.send(new ProducerRecord<>(topic, line)).get();
        }
    }

    static void follow(Properties settings, String topic, String group) {
        if (group != null) {
            settings.put("group.id", group);
        }
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        if (group != null) {
            consumer.subscribe(List.of(topic));
        } else {
            consumer.assign(List.of(new TopicPartition(topic, 0)));
        }
        while (true) {
            consumer.poll(Duration.ofSeconds(1)).forEach(record -> System.out.println(record.value()));
        }
    }

    static void consume(Properties settings, String topic, int count) {
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            while (count > 0) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    System.out.println(record.key() + ":" + record.value());
                    count--;
                }
            }
        }
    }
}
