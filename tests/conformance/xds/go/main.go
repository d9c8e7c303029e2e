// The Go client of the part xds. client_test.go describes its input and output.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	_ "google.golang.org/grpc/xds"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

func main() {
	channels := map[string]*grpc.ClientConn{}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		target, method := words[0], words[1]
		if channels[target] == nil {
			channel, err := grpc.NewClient(target, grpc.WithTransportCredentials(insecure.NewCredentials()))
			if err != nil {
				log.Fatal(err)
			}
			channels[target] = channel
		}
		ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(context.Background(), words[2:]...), time.Minute)
		var name wrapperspb.StringValue
		if err := channels[target].Invoke(ctx, method, &name, &name); err != nil {
			fmt.Printf("!%d %q\n", status.Code(err), status.Convert(err).Message())
		} else {
			fmt.Println(name.Value)
		}
		cancel()
	}
}
