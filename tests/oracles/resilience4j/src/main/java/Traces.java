import io.github.resilience4j.circuitbreaker.CircuitBreaker;
import io.github.resilience4j.circuitbreaker.CircuitBreakerConfig;
import io.github.resilience4j.circuitbreaker.CircuitBreakerConfig.SlidingWindowType;
import java.io.IOException;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.time.Clock;
import java.time.Duration;
import java.time.Instant;
import java.time.ZoneId;
import java.time.ZoneOffset;
import java.util.Random;
import java.util.concurrent.TimeUnit;

/**
 * Drives resilience4j's circuit breaker, with a window of time, through generated
 * traces in virtual time, and writes what it did to a file: a line for the figures of a breaker,
 * then one for each call, with the pause before it, how long it took and how it ended, and the
 * state after it.
 * `breaker_window.rs` reads that.
 */
public final class Traces {
  private static final int TRACES = 150;
  private static final int STEPS = 100;

  /** A clock that stands still until it is moved. */
  private static final class Hands extends Clock {
    private Instant now = Instant.ofEpochSecond(1_000_000_000);

    void move(Duration span) {
      now = now.plus(span);
    }

    @Override
    public Instant instant() {
      return now;
    }

    @Override
    public ZoneId getZone() {
      return ZoneOffset.UTC;
    }

    @Override
    public Clock withZone(ZoneId zone) {
      return this;
    }
  }

  public static void main(String[] arguments) throws IOException {
    var random = new Random(7);
    try (var told = new PrintStream(arguments[0], StandardCharsets.UTF_8)) {
      for (int trace = 0; trace < TRACES; trace++) {
        trace(random, told);
      }
    }
  }

  private static void trace(Random random, PrintStream told) {
    int window = 1 + random.nextInt(10);
    int minimum = 1 + random.nextInt(20);
    int failures = 5 + random.nextInt(96);
    int open = 1 + random.nextInt(5_000);
    int failing = random.nextInt(81);
    int pausing = 5 + random.nextInt(56);
    var clock = new Hands();
    var config =
        CircuitBreakerConfig.custom()
            .slidingWindow(window, minimum, SlidingWindowType.TIME_BASED)
            .failureRateThreshold(failures)
            .waitDurationInOpenState(Duration.ofMillis(open))
            .permittedNumberOfCallsInHalfOpenState(1)
            .clock(clock)
            .build();
    var breaker = CircuitBreaker.of("traced", config);
    told.printf("breaker %d %d %d %d\n", window, minimum, failures, open);
    for (int step = 0; step < STEPS; step++) {
      int pause = random.nextInt(100) < pausing ? random.nextInt(2_500) : 0;
      int took = random.nextInt(400);
      boolean fails = random.nextInt(100) < failing;
      // A nanosecond more, so that nothing takes just as long as a threshold.
      clock.move(Duration.ofMillis(pause).plusNanos(1));
      boolean permitted = breaker.tryAcquirePermission();
      if (permitted) {
        long nanos = TimeUnit.MILLISECONDS.toNanos(took) + 1;
        clock.move(Duration.ofNanos(nanos));
        if (fails) {
          breaker.onError(nanos, TimeUnit.NANOSECONDS, new RuntimeException());
        } else {
          breaker.onSuccess(nanos, TimeUnit.NANOSECONDS);
        }
      }
      String ended = !permitted ? "refused" : fails ? "error" : "ok";
      told.printf("%d %d %s %s", pause, took, ended, breaker.getState().name().toLowerCase());
      told.print('\n');
    }
  }
}
