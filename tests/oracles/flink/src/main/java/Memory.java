import java.util.*;
import java.util.function.IntConsumer;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.*;
import org.apache.flink.configuration.*;
import org.apache.flink.formats.json.JsonFormatFactory;
import org.apache.flink.table.connector.sink.legacy.SinkFunctionProvider;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.legacy.SinkFunction;
import org.apache.flink.streaming.api.functions.source.legacy.*;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.table.connector.*;
import org.apache.flink.table.connector.format.ProjectableDecodingFormat;
import org.apache.flink.table.connector.sink.DynamicTableSink;
import org.apache.flink.table.connector.source.*;
import org.apache.flink.table.connector.source.abilities.*;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.data.util.RowDataUtil;
import org.apache.flink.table.factories.*;
import org.apache.flink.table.types.DataType;
import org.apache.flink.table.types.logical.LogicalTypeRoot;
import org.apache.flink.util.Collector;

/** A connector for a cluster in this JVM: it reads JSON events from memory, and discards rows. */
@SuppressWarnings("deprecation")
public class Memory implements DynamicTableSourceFactory, DynamicTableSinkFactory {
    static final Map<String, List<byte[]>> STREAMS = new HashMap<>();
    /** Called with the index of each event, before it is parsed. */
    static IntConsumer beforeEvent = index -> {};
    /** Called with the number of final rows and the sum of their BIGINT columns. */
    static java.util.function.BiConsumer<Long, Long> atEnd;

    /** An environment in streaming mode with the sources and views of a script in Quorate's syntax. */
    static TableEnvironment environment(String script, Map<String, String> settings, String options) {
        var configuration = Configuration.fromMap(settings);
        configuration.setString("execution.runtime-mode", "streaming");
        configuration.setString("parallelism.default", "1");
        configuration.setString("rest.bind-address", "127.0.0.1");
        configuration.setString("jobmanager.bind-host", "127.0.0.1");
        var tables = TableEnvironment.create(configuration);
        for (var statement : script.strip().split(";")) {
            tables.executeSql(statement.replace("CREATE SOURCE", "CREATE TABLE").replaceAll(
                "FROM STREAM ('\\w+')", "WITH ('connector' = 'memory', 'stream' = $1" + options + ")"));
        }
        return tables;
    }

    public String factoryIdentifier() { return "memory"; }
    public Set<ConfigOption<?>> requiredOptions() { return Set.of(); }
    public Set<ConfigOption<?>> optionalOptions() { return Set.of(); }
    public DynamicTableSource createDynamicTableSource(Context table) { return new Source(table); }

    public DynamicTableSink createDynamicTableSink(Context table) {
        var types = table.getPhysicalRowDataType().getLogicalType().getChildren();
        return new Sink(java.util.stream.IntStream.range(0, types.size())
            .filter(column -> types.get(column).is(LogicalTypeRoot.BIGINT)).toArray());
    }

    /** Uses Flink's JSON format, which skips the fields that the query does not need. */
    static class Source implements ScanTableSource, SupportsProjectionPushDown, SupportsWatermarkPushDown {
        final DynamicTableFactory.Context table;
        int[][] fields;
        WatermarkStrategy<RowData> watermarks = WatermarkStrategy.noWatermarks();

        Source(DynamicTableFactory.Context table) {
            this.table = table;
            fields = Projection.all(table.getPhysicalRowDataType()).toNestedIndexes();
        }

        public String asSummaryString() { return "memory"; }
        public ChangelogMode getChangelogMode() { return ChangelogMode.insertOnly(); }
        public boolean supportsNestedProjection() { return true; }
        public void applyProjection(int[][] fields, DataType type) { this.fields = fields; }
        public void applyWatermark(WatermarkStrategy<RowData> watermarks) { this.watermarks = watermarks; }

        public Source copy() {
            var copy = new Source(table);
            copy.fields = fields;
            copy.watermarks = watermarks;
            return copy;
        }

        public ScanRuntimeProvider getScanRuntimeProvider(ScanContext context) {
            var format = (ProjectableDecodingFormat<DeserializationSchema<RowData>>)
                new JsonFormatFactory().createDecodingFormat(table, new Configuration());
            var json = format.createRuntimeDecoder(context, table.getPhysicalRowDataType(), fields);
            var reader = new Reader(table.getCatalogTable().getOptions().get("stream"), json);
            return new DataStreamScanProvider() {
                public boolean isBounded() { return false; }

                public DataStream<RowData> produceDataStream(ProviderContext ids, StreamExecutionEnvironment job) {
                    return job.addSource(reader, json.getProducedType()).assignTimestampsAndWatermarks(watermarks);
                }
            };
        }
    }

    record Reader(String stream, DeserializationSchema<RowData> json) implements SourceFunction<RowData> {
        public void cancel() {}

        public void run(SourceContext<RowData> context) throws Exception {
            json.open(null);
            var out = new Collector<RowData>() {
                public void collect(RowData row) { context.collect(row); }
                public void close() {}
            };
            int index = 0;
            for (var event : STREAMS.get(stream)) {
                beforeEvent.accept(index++);
                json.deserialize(event, out);
            }
        }
    }

    static class Sink implements DynamicTableSink, SinkFunction<RowData> {
        final int[] summed;
        long rows;
        long sum;

        Sink(int[] summed) { this.summed = summed; }
        public Sink copy() { return new Sink(summed); }
        public String asSummaryString() { return "memory"; }
        public ChangelogMode getChangelogMode(ChangelogMode requested) { return ChangelogMode.all(); }
        public void finish() { atEnd.accept(rows, sum); }

        public SinkRuntimeProvider getSinkRuntimeProvider(DynamicTableSink.Context context) {
            return SinkFunctionProvider.of(this);
        }

        public void invoke(RowData row, SinkFunction.Context context) {
            int sign = RowDataUtil.isAccumulateMsg(row) ? 1 : -1;
            rows += sign;
            for (int column : summed) {
                sum += row.isNullAt(column) ? 0 : sign * row.getLong(column);
            }
        }
    }
}
