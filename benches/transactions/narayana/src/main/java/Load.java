import jakarta.transaction.TransactionManager;
import java.sql.PreparedStatement;
import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicLong;
import javax.sql.XAConnection;
import org.mariadb.jdbc.MariaDbDataSource;
import org.postgresql.xa.PGXADataSource;

/** For each line "CLIENTS SECONDS FIRST_ID", commits with Narayana and prints the transactions per second. */
public class Load {
    record Branch(XAConnection connection, PreparedStatement insert) {
        static Branch of(XAConnection connection) throws Exception {
            return new Branch(connection, connection.getConnection().prepareStatement("INSERT INTO items VALUES (?)"));
        }
    }

    public static void main(String[] urls) throws Exception {
        var postgres = new PGXADataSource();
        postgres.setUrl(urls[0]);
        var mariadb = new MariaDbDataSource(urls[1]);
        TransactionManager manager = com.arjuna.ats.jta.TransactionManager.transactionManager();
        var connections = new ArrayList<List<Branch>>();
        var threads = Executors.newCachedThreadPool();
        for (var input = new Scanner(System.in); input.hasNext(); ) {
            int clients = input.nextInt();
            long nanos = input.nextLong() * 1_000_000_000L, first = input.nextLong();
            while (connections.size() < clients) {
                connections.add(List.of(Branch.of(postgres.getXAConnection()), Branch.of(mariadb.getXAConnection())));
            }
            var next = new AtomicLong(first);
            long start = System.nanoTime();
            var loops = new ArrayList<Callable<Void>>();
            for (var branches : connections.subList(0, clients)) {
                loops.add(() -> {
                    while (System.nanoTime() - start < nanos) {
                        long id = next.getAndIncrement();
                        manager.begin();
                        for (var branch : branches) {
                            manager.getTransaction().enlistResource(branch.connection.getXAResource());
                            branch.insert.setLong(1, id);
                            branch.insert.executeUpdate();
                        }
                        manager.commit();
                    }
                    return null;
                });
            }
            for (var loop : threads.invokeAll(loops)) loop.get();
            System.out.println((next.get() - first) * 1e9 / (System.nanoTime() - start));
        }
        System.exit(0);
    }
}
