import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.TreeSet;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * For each line "TOPIC REPLICAS" of its input, creates the topic, writes to it, and reads all topics so far. Prints the number of distinct
 * records and the id of the controller.
 */
public class Round {
    private static final int PARTITIONS = 3;
    private static final int RECORDS = 100;

    public static void main(String[] arguments) throws Exception {
        Map<String, Object> config = Map.of("bootstrap.servers", arguments[0]);
        List<TopicPartition> partitions = new ArrayList<>();
        try (Admin admin = Admin.create(config); Scanner input = new Scanner(System.in)) {
            while (input.hasNext()) {
                String topic = input.next();
                admin.createTopics(List.of(new NewTopic(topic, PARTITIONS, input.nextShort()))).all().get();
                try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
                    for (int number = 0; number < RECORDS; number++) {
                        producer.send(new ProducerRecord<>(topic, number % PARTITIONS, "", topic + number)).get();
                    }
                }
                for (int partition = 0; partition < PARTITIONS; partition++) {
                    partitions.add(new TopicPartition(topic, partition));
                }
                System.out.println(countRecords(config, partitions) + " " + admin.describeCluster().controller().get().id());
            }
        }
    }

    private static int countRecords(Map<String, Object> config, List<TopicPartition> partitions) {
        var values = new TreeSet<String>();
        long deadline = System.nanoTime() + Duration.ofMinutes(2).toNanos();
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);
            while (values.size() < partitions.size() / PARTITIONS * RECORDS && System.nanoTime() < deadline) {
                consumer.poll(Duration.ofMillis(200)).forEach(record -> values.add(record.value()));
            }
        }
        return values.size();
    }
}
