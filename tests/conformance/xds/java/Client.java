// The Java client of the part xds. client_test.go describes its input and output.

import com.google.protobuf.StringValue;
import io.grpc.*;
import io.grpc.protobuf.ProtoUtils;
import io.grpc.stub.ClientCalls;
import io.grpc.stub.MetadataUtils;
import java.util.HashMap;
import java.util.Scanner;
import java.util.concurrent.TimeUnit;

public class Client {
  public static void main(String[] arguments) {
    var empty = StringValue.getDefaultInstance();
    var marshaller = ProtoUtils.marshaller(empty);
    var channels = new HashMap<String, Channel>();
    for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
      var words = lines.nextLine().split(" ");
      var channel = channels.computeIfAbsent(
          words[0], target -> Grpc.newChannelBuilder(target, InsecureChannelCredentials.create()).build());
      var method = MethodDescriptor.newBuilder(marshaller, marshaller)
          .setType(MethodDescriptor.MethodType.UNARY).setFullMethodName(words[1].substring(1)).build();
      var headers = new Metadata();
      for (int i = 2; i < words.length; i += 2) {
        headers.put(Metadata.Key.of(words[i], Metadata.ASCII_STRING_MARSHALLER), words[i + 1]);
      }
      channel = ClientInterceptors.intercept(channel, MetadataUtils.newAttachHeadersInterceptor(headers));
      try {
        var options = CallOptions.DEFAULT.withDeadlineAfter(1, TimeUnit.MINUTES);
        System.out.println(ClientCalls.blockingUnaryCall(channel, method, options, empty).getValue());
      } catch (StatusRuntimeException error) {
        System.out.println("!" + error.getStatus().getCode().value() + " " + error.getMessage().replace('\n', ' '));
      }
    }
  }
}
