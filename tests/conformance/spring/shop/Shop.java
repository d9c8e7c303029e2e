package shop;

import java.time.Duration;
import java.util.List;
import java.util.Scanner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.cloud.context.refresh.ContextRefresher;

/** An application that knows nothing of Quorate. It prints its settings, and refreshes them at each line of input. */
@SpringBootApplication
public class Shop {
    public record Settings(String greeting, int workers, Duration timeout, List<String> hosts, boolean audit) {}

    public static void main(String[] arguments) {
        try (var context = SpringApplication.run(Shop.class, arguments)) {
            var input = new Scanner(System.in);
            while (true) {
                System.out.println(Binder.get(context.getEnvironment()).bindOrCreate("shop", Settings.class));
                if (!input.hasNextLine()) return;
                input.nextLine();
                context.getBean(ContextRefresher.class).refresh();
            }
        }
    }
}
