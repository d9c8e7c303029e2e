import static java.util.stream.Collectors.joining;

import java.math.BigDecimal;
import java.nio.file.*;
import java.time.LocalDateTime;
import java.time.format.DateTimeFormatter;
import java.util.*;
import java.util.stream.IntStream;
import org.apache.flink.table.api.TableResult;
import org.apache.flink.types.RowKind;
import org.apache.flink.util.ExceptionUtils;

/** Writes Flink's result below each query of the given files; see crates/libs/sql/tests/engines/flink/record. */
public class Expected {
    static final DateTimeFormatter TIME = DateTimeFormatter.ofPattern("uuuu-MM-dd HH:mm:ss.SSS");

    public static void main(String[] files) throws Exception {
        for (var line : Files.readAllLines(Path.of("events"))) {
            var parts = line.split(" ", 2);
            Memory.STREAMS.computeIfAbsent(parts[0], name -> new ArrayList<>()).add(parts[1].getBytes());
        }
        var tables = Memory.environment(
            Files.readString(Path.of("sources.sql")), Map.of(), ", 'scan.watermark.emit.strategy' = 'on-event'");
        int status = 0;
        for (var file : files) {
            var cases = new StringJoiner("\n\n", "", "\n");
            for (var old : Files.readString(Path.of(file)).strip().split("\n\n")) {
                var query = old.split("\n----\n")[0];
                try {
                    boolean keep = System.getenv("ONLY_NEW") != null && !query.equals(old);
                    cases.add(keep ? old : query + "\n----\n" + table(tables.executeSql(query)));
                } catch (Exception error) {
                    var cause = ExceptionUtils.findThrowable(error, inner -> inner.getCause() == null);
                    if (file.equals("examples.txt") || file.equals("differences.txt")) {
                        var reason = cause.orElse(error).toString().lines().findFirst().orElse("");
                        cases.add(query + "\n----\nrefused: " + reason.substring(0, Math.min(reason.length(), 200)).strip());
                        continue;
                    }
                    System.err.println(query + "\n" + cause.orElse(error) + "\n");
                    cases.add(query);
                    status = 1;
                }
            }
            Files.writeString(Path.of(file), cases.toString());
        }
        System.exit(status);
    }

    /** The types of the columns, and the sorted rows that remain after all changes. */
    static String table(TableResult result) throws Exception {
        var rows = new ArrayList<String>();
        try (var changes = result.collect()) {
            changes.forEachRemaining(row -> {
                var text = IntStream.range(0, row.getArity()).mapToObj(i -> cell(row.getField(i))).collect(joining(" | "));
                if (row.getKind() == RowKind.INSERT || row.getKind() == RowKind.UPDATE_AFTER) {
                    rows.add(text);
                } else if (!rows.remove(text)) {
                    throw new IllegalStateException("retraction of an absent row: " + text);
                }
            });
        }
        Collections.sort(rows);
        rows.add(0, result.getResolvedSchema().getColumnDataTypes().stream()
            .map(type -> type.nullable().toString().replace(" *ROWTIME*", "").replaceAll("(VAR)?CHAR\\(\\d+\\)", "STRING"))
            .collect(joining(" | ")));
        return String.join("\n", rows);
    }

    static String cell(Object value) {
        if (value instanceof LocalDateTime time) return TIME.format(time).replace("2024-03-01 00:", "").replace(".000", "");
        if (value instanceof BigDecimal number) return number.toPlainString();
        if (value instanceof String text) return "'" + text + "'";
        return String.valueOf(value);
    }
}
