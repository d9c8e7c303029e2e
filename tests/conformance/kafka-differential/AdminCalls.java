import java.util.*;
import java.util.concurrent.Callable;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.*;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.quota.ClientQuotaFilter;

/** Prints the outcome of each call of Java's admin client. The topic `admin` has two partitions, and records in the first. */
public class AdminCalls {
    static void call(String name, Callable<Object> call) {
        try {
            System.out.println(name + "\t" + call.call());
        } catch (Exception error) {
            System.out.println(name + "\t" + (error.getCause() == null ? error : error.getCause()).getClass().getSimpleName());
        }
    }

    public static void main(String[] arguments) {
        var first = new TopicPartition("admin", 0);
        var topic = new ConfigResource(ConfigResource.Type.TOPIC, "admin");
        var broker = new ConfigResource(ConfigResource.Type.BROKER, "1");
        var brokers = new ConfigResource(ConfigResource.Type.BROKER, "");
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", arguments[0]))) {
            call("describeCluster", () -> admin.describeCluster().nodes().get().size() + " " + admin.describeCluster().controller().get().id());
            call("listTopics", () -> admin.listTopics().namesToListings().get().get("admin").topicId().equals(Uuid.ZERO_UUID));
            call("describeTopics", () -> admin.describeTopics(List.of("admin")).allTopicNames().get().get("admin").partitions().size());
            call("describeTopics by id", () -> {
                Uuid id = admin.listTopics().namesToListings().get().get("admin").topicId();
                return admin.describeTopics(TopicCollection.ofTopicIds(List.of(id))).allTopicIds().get().get(id).name();
            });
            call("createTopics", () -> admin.createTopics(List.of(new NewTopic("java", 3, (short) 1))).numPartitions("java").get());
            call("createPartitions", () -> admin.createPartitions(Map.of("java", NewPartitions.increaseTo(5))).all().get());
            call("deleteTopics", () -> admin.deleteTopics(List.of("java")).all().get());
            var documented = new DescribeConfigsOptions().includeDocumentation(true).includeSynonyms(true);
            call("describeConfigs of a topic", () -> admin.describeConfigs(List.of(topic), documented).all().get().get(topic).get("segment.ms").value());
            call("describeConfigs of a broker", () -> admin.describeConfigs(List.of(broker)).all().get().get(broker).get("num.partitions").value());
            call("describeConfigs of all brokers", () -> admin.describeConfigs(List.of(brokers)).all().get().size());
            for (String name : List.of("log.retention.ms", "log.cleaner.threads")) {
                var change = new AlterConfigOp(new ConfigEntry(name, "2"), AlterConfigOp.OpType.SET);
                var dry = new AlterConfigsOptions().validateOnly(true);
                call("incrementalAlterConfigs " + name, () -> admin.incrementalAlterConfigs(Map.of(brokers, List.of(change)), dry).all().get());
            }
            call("describeLogDirs", () -> admin.describeLogDirs(List.of(1)).allDescriptions().get().get(1).values().stream()
                    .map(folder -> folder.replicaInfos().get(first).size() > 0).toList());
            for (OffsetSpec time : List.of(OffsetSpec.earliest(), OffsetSpec.latest(), OffsetSpec.maxTimestamp(), OffsetSpec.earliestLocal())) {
                call("listOffsets " + time.getClass().getSimpleName(), () -> admin.listOffsets(Map.of(first, time)).all().get().get(first).offset());
            }
            call("deleteRecords", () -> admin.deleteRecords(Map.of(first, RecordsToDelete.beforeOffset(1))).lowWatermarks().get(first).get().lowWatermark());
            call("alterConsumerGroupOffsets", () -> admin.alterConsumerGroupOffsets("java", Map.of(first, new OffsetAndMetadata(2))).all().get());
            call("listConsumerGroupOffsets", () -> admin.listConsumerGroupOffsets("java").partitionsToOffsetAndMetadata().get());
            call("listGroups", () -> admin.listGroups().all().get().stream().filter(group -> group.groupId().equals("java")).toList());
            for (String group : List.of("java", "missing")) {
                call("describeConsumerGroups " + group, () -> admin.describeConsumerGroups(List.of(group)).all().get().get(group).groupState());
            }
            call("deleteConsumerGroupOffsets", () -> admin.deleteConsumerGroupOffsets("java", Set.of(first)).all().get());
            call("deleteConsumerGroups", () -> admin.deleteConsumerGroups(List.of("java")).all().get());
            call("describeFeatures", () -> admin.describeFeatures().featureMetadata().get() != null);
            call("describeAcls", () -> admin.describeAcls(AclBindingFilter.ANY).values().get());
            call("describeClientQuotas", () -> admin.describeClientQuotas(ClientQuotaFilter.all()).entities().get());
            call("describeMetadataQuorum", () -> admin.describeMetadataQuorum().quorumInfo().get().leaderId());
            call("describeProducers", () -> admin.describeProducers(List.of(first)).all().get().size());
            call("listPartitionReassignments", () -> admin.listPartitionReassignments().reassignments().get());
            call("listTransactions", () -> admin.listTransactions().all().get());
        }
    }
}
