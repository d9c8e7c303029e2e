import java.io.*;
import java.nio.file.*;
import java.util.*;
import org.apache.flink.table.api.TableDescriptor;

/**
 * Flink's side of benches/nexmark. Arguments: the sources, and the number of events that only warm up.
 * The standard input has events, an empty line, and queries, one a line. The answer to each query is a
 * line with seconds of processor time, final rows and checksum, without and with mini-batches.
 */
public class Nexmark {
    static int parsed;
    static volatile double start;

    public static void main(String[] arguments) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in));
        var events = input.lines().takeWhile(line -> !line.isEmpty()).map(String::getBytes).toList();
        int warmUp = Integer.parseInt(arguments[1]);
        Memory.STREAMS.put("nexmark", events);
        Memory.beforeEvent = index -> {
            parsed++;
            if (index == warmUp) {
                // The operators empty their queues, and the JIT compiler catches up.
                try {
                    Thread.sleep(1000);
                } catch (InterruptedException error) {
                    throw new IllegalStateException(error);
                }
                start = seconds();
            }
        };
        Memory.atEnd = (rows, sum) -> System.out.print((seconds() - start) + " " + rows + " " + sum + " ");
        for (String query; (query = input.readLine()) != null; System.out.println()) {
            for (var miniBatch : List.of("false", "true")) {
                var tables = Memory.environment(arguments[0], Map.of(
                    "state.backend.type", "hashmap",
                    "pipeline.object-reuse", "true",
                    "taskmanager.memory.managed.size", "512m",
                    "table.exec.mini-batch.enabled", miniBatch,
                    "table.exec.mini-batch.allow-latency", "2s",
                    "table.exec.mini-batch.size", "50000"), "");
                parsed = 0;
                System.gc();
                tables.sqlQuery(query).executeInsert(TableDescriptor.forConnector("memory").build()).await();
                if (parsed != events.size()) throw new IllegalStateException("events were parsed twice: " + query);
            }
        }
        System.exit(0);
    }

    /** The processor time of this process without that of the JIT compiler. */
    static double seconds() {
        double nanoseconds = ProcessHandle.current().info().totalCpuDuration().orElseThrow().toNanos();
        for (var thread : new File("/proc/self/task").listFiles()) {
            try {
                if (Files.readString(thread.toPath().resolve("comm")).contains("CompilerThre")) {
                    nanoseconds -= Long.parseLong(Files.readString(thread.toPath().resolve("schedstat")).split(" ")[0]);
                }
            } catch (IOException ended) {
                // The compiler's threads never end, so this was another one.
            }
        }
        return nanoseconds / 1e9;
    }
}
