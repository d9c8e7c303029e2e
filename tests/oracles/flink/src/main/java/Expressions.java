import java.nio.file.*;
import java.util.*;
import org.apache.flink.table.api.*;
import org.apache.flink.table.api.internal.TableResultInternal;
import org.apache.flink.util.ExceptionUtils;

/**
 * Writes Flink's outcome of expressions; see crates/libs/sql/tests/engines/flink/record-expressions.
 * The arguments are the file to write, and files whose lines have an expression before an arrow.
 */
public class Expressions {
    static final String ARROW = " \u2192 ";
    static final int BATCH = 40;
    static final TableEnvironment TABLES = TableEnvironment.create(EnvironmentSettings.inStreamingMode());
    static final Map<String, String> OUTCOMES = new LinkedHashMap<>();

    public static void main(String[] files) throws Exception {
        TABLES.getConfig().set("parallelism.default", "1");
        var out = Path.of(files[0]);
        var old = new HashMap<String, String>();
        if (System.getenv("ONLY_NEW") != null) {
            Files.readAllLines(out).stream().map(line -> line.split(ARROW, 2)).forEach(pair -> old.put(pair[0], pair[1]));
        }
        for (var file : List.of(files).subList(1, files.length)) {
            Files.readAllLines(Path.of(file)).stream().filter(line -> line.contains(ARROW))
                .map(line -> line.split(ARROW)[0].strip()).forEach(sql -> OUTCOMES.put(sql, old.get(sql)));
        }
        var valid = OUTCOMES.keySet().stream().filter(sql -> OUTCOMES.get(sql) == null && plans(sql)).toList();
        for (int at = 0; at < valid.size(); at += BATCH) {
            run(valid.subList(at, Math.min(at + BATCH, valid.size())));
        }
        Files.write(out, OUTCOMES.entrySet().stream().map(entry -> entry.getKey() + ARROW + entry.getValue()).toList());
        System.exit(0);
    }

    static boolean plans(String expression) {
        try {
            TABLES.sqlQuery("SELECT " + expression);
            return true;
        } catch (Exception | AssertionError error) {
            OUTCOMES.put(expression, "refused: " + reason(error));
            return false;
        }
    }

    /** Records the values as Flink's client prints them. A job takes a second, so only a failing one is divided. */
    static void run(List<String> batch) {
        try {
            var result = (TableResultInternal) TABLES.executeSql("SELECT " + String.join(", ", batch));
            var rows = result.collectInternal();
            var cells = result.getRowDataToStringConverter().convert(rows.next());
            rows.close();
            for (int i = 0; i < cells.length; i++) {
                var type = result.getResolvedSchema().getColumnDataTypes().get(i).toString()
                    .replace(" NOT NULL", "").replace("`", "").replaceAll("(VAR)?CHAR\\(\\d+\\)", "STRING");
                // Half of a surrogate pair cannot be written, and becomes a question mark.
                var text = new String(cells[i].replace("<NULL>", "NULL").replace("\n", "\\n").getBytes());
                OUTCOMES.put(batch.get(i), text + " as " + type);
            }
        } catch (Exception | AssertionError error) {
            if (batch.size() == 1) {
                OUTCOMES.put(batch.get(0), "error: " + reason(error));
            } else {
                run(batch.subList(0, batch.size() / 2));
                run(batch.subList(batch.size() / 2, batch.size()));
            }
        }
    }

    static String reason(Throwable error) {
        var cause = ExceptionUtils.findThrowable(error, inner -> inner.getCause() == null).orElse(error);
        var line = String.valueOf(cause.getMessage()).lines().findFirst().orElse("");
        return line.substring(0, Math.min(line.length(), 120)).strip();
    }
}
