package shop;

import org.apache.kafka.clients.admin.NewTopic;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.annotation.RetryableTopic;
import org.springframework.kafka.config.TopicBuilder;
import org.springframework.kafka.core.KafkaTemplate;

/** Sends the orders that `--orders` names, and writes an invoice for each. The order `poison` always fails. */
@SpringBootApplication
public class Shop {
    private final KafkaTemplate<String, String> kafka;

    Shop(KafkaTemplate<String, String> kafka) {
        this.kafka = kafka;
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Shop.class, arguments);
    }

    @Bean
    NewTopic orders() {
        return TopicBuilder.name("orders").partitions(10).config("compression.type", "zstd").build();
    }

    @Bean
    NewTopic invoices(@Value("${partitions}") int partitions) {
        return TopicBuilder.name("invoices").partitions(partitions).compact().config("min.cleanable.dirty.ratio", "0.1").build();
    }

    @Bean
    ApplicationRunner sender(@Value("${orders}") String[] orders) {
        return arguments -> {
            // One key puts all orders into one partition, behind the one that fails.
            for (String order : orders) kafka.send("orders", "ada", order).get();
        };
    }

    @RetryableTopic(attempts = "2")
    @KafkaListener(topics = "orders", groupId = "billing")
    void bill(String order) throws Exception {
        if (order.equals("poison")) failAtTheBottomOfAStackWithAsManyFramesAs(1000);
        kafka.send("invoices", order, order).get();
    }

    private static void failAtTheBottomOfAStackWithAsManyFramesAs(int frames) {
        if (frames == 1) throw new IllegalStateException("poison");
        failAtTheBottomOfAStackWithAsManyFramesAs(frames - 1);
    }
}
