import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import quorate.lock.v1.AcquireRequest;
import quorate.lock.v1.LockServiceGrpc;

/** Acquires a lock with generated stubs, and prints its fencing token. Usage: Acquire ADDRESS LOCK */
public class Acquire {
    public static void main(String[] args) {
        var channel = Grpc.newChannelBuilder(args[0], InsecureChannelCredentials.create()).build();
        var grant = LockServiceGrpc.newBlockingStub(channel).acquire(AcquireRequest.newBuilder().setName(args[1]).build());
        System.out.println(grant.getFencingToken());
        channel.shutdownNow();
    }
}
