package traffic

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	random "math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	reflection "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"

	"quorate/conformance/cluster"
)

// The native services that the clients can call.
const (
	KVService    = "quorate.kv.v1.KvService"
	LockService  = "quorate.lock.v1.LockService"
	eventService = "quorate.event.v1.EventService"
	batchService = "quorate.batch.v1.BatchService"
)

// Fields is a JSON object: a native request, or a line of a history.
type Fields = map[string]any

type keyValue struct {
	Key, Value  []byte
	ModRevision int64 `json:",string"`
}

// Response has those fields of all native responses that the traffic reads.
type Response struct {
	Revision, Deleted, FencingToken, SessionID int64 `json:",string"`
	Succeeded                                  bool
	Kvs                                        []keyValue
	Events                                     []struct {
		Kind    string
		Kv      keyValue
		Version int64 `json:",string"`
		Data    []byte
	}
}

// native calls one node's own API. It gets the protos by reflection, so no generated code can become stale.
type native struct {
	connection *grpc.ClientConn
	token      string
	services   map[string]protoreflect.ServiceDescriptor
	// batches takes half of the unary calls; nil if all are unary RPCs.
	batches chan *batchedCall
}

func (s *Traffic) dialNative(t *testing.T, node int, token string) *native {
	security := insecure.NewCredentials()
	if config := s.cluster.ClientTLS(); config != nil {
		security = credentials.NewTLS(config)
	}
	// With this scheme, the dialer resolves the name.
	connection, err := grpc.NewClient("passthrough:///"+s.cluster.Nodes[node].Client, append(s.dialOptions(node), grpc.WithTransportCredentials(security))...)
	require.NoError(t, err)
	t.Cleanup(func() { connection.Close() })
	n := &native{connection, token, map[string]protoreflect.ServiceDescriptor{}, nil}
	n.learn(t, KVService, LockService, eventService)
	return n
}

// learn fetches the protos of services.
func (n *native) learn(t *testing.T, services ...string) {
	stream, err := reflection.NewServerReflectionClient(n.connection).ServerReflectionInfo(t.Context())
	require.NoError(t, err)
	defer stream.CloseSend()
	var protos descriptorpb.FileDescriptorSet
	// fetch adds a file and those that it imports.
	var fetch func(*reflection.ServerReflectionRequest)
	fetch = func(request *reflection.ServerReflectionRequest) {
		require.NoError(t, stream.Send(request))
		reply, err := stream.Recv()
		require.NoError(t, err)
		file := new(descriptorpb.FileDescriptorProto)
		require.NoError(t, proto.Unmarshal(reply.GetFileDescriptorResponse().GetFileDescriptorProto()[0], file))
		if slices.ContainsFunc(protos.File, func(known *descriptorpb.FileDescriptorProto) bool { return known.GetName() == file.GetName() }) {
			return
		}
		protos.File = append(protos.File, file)
		for _, name := range file.Dependency {
			fetch(&reflection.ServerReflectionRequest{MessageRequest: &reflection.ServerReflectionRequest_FileByFilename{FileByFilename: name}})
		}
	}
	for _, service := range services {
		fetch(&reflection.ServerReflectionRequest{MessageRequest: &reflection.ServerReflectionRequest_FileContainingSymbol{FileContainingSymbol: service}})
		files, err := protodesc.NewFiles(&protos)
		require.NoError(t, err)
		found, err := files.FindDescriptorByName(protoreflect.FullName(service))
		require.NoError(t, err)
		n.services[service] = found.(protoreflect.ServiceDescriptor)
	}
}

func (n *native) method(service, name string) protoreflect.MethodDescriptor {
	return n.services[service].Methods().ByName(protoreflect.Name(name))
}

// open sends a request, and returns a function that receives the next response.
func (n *native) open(ctx context.Context, service, name string, request Fields) (func() (Response, error), error) {
	method := n.method(service, name)
	input, err := toMessage(method.Input(), request)
	if err != nil {
		return nil, err
	}
	if n.token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+n.token)
	}
	stream, err := n.connection.NewStream(ctx, &grpc.StreamDesc{ServerStreams: method.IsStreamingServer()}, "/"+service+"/"+name)
	if err != nil {
		return nil, err
	}
	_ = stream.SendMsg(input) // RecvMsg returns the error of the call.
	return func() (result Response, err error) {
		output := dynamicpb.NewMessage(method.Output())
		if err := stream.RecvMsg(output); err != nil {
			return result, err
		}
		err = fromMessage(output, &result)
		return result, err
	}, nil
}

func toMessage(descriptor protoreflect.MessageDescriptor, fields Fields) (proto.Message, error) {
	message := dynamicpb.NewMessage(descriptor)
	text, err := json.Marshal(fields)
	if err == nil {
		err = protojson.Unmarshal(text, message)
	}
	return message, err
}

func fromMessage(message proto.Message, result any) error {
	text, err := protojson.Marshal(message)
	if err == nil {
		err = json.Unmarshal(text, result)
	}
	return err
}

func (n *native) call(ctx context.Context, service, name string, request Fields) (Response, error) {
	if n.batches != nil && random.IntN(2) == 0 && name != "Acquire" && name != "Renew" {
		return n.callInBatch(ctx, service, name, request)
	}
	receive, err := n.open(ctx, service, name, request)
	if err != nil {
		return Response{}, err
	}
	return receive()
}

// Call sends one request to the native listener of a node, and to no other.
func (s *Traffic) Call(node *cluster.Node, service, name string, request Fields) (Response, error) {
	return timed(func(ctx context.Context) (Response, error) {
		return s.native[node.ID-1].call(ctx, service, name, request)
	})
}

// Etcd returns the client of a node's listener for etcd's API.
func (s *Traffic) Etcd(node *cluster.Node) *clientv3.Client { return s.etcd[node.ID-1] }

// write sends a request with an id to a node. After a fault it tries the next node, which must not apply it again.
func (s *Traffic) write(node int, service, name string, request Fields) (Response, error) {
	id := make([]byte, 16)
	rand.Read(id)
	request["request_id"] = fmt.Sprintf("%x-%x-4%03x-8%03x-%x", id[:4], id[4:6], id[6], id[8], id[10:])
	attempt := func(ctx context.Context) (Response, error) { return s.native[node].call(ctx, service, name, request) }
	result, err := timed(attempt)
	if err == nil || !IsTransient(err) {
		return result, err
	}
	node = (node + 1) % len(s.native)
	if result, again := timed(attempt); again == nil {
		s.totals.add("native writes that succeeded when repeated with their id", 1)
		return result, nil
	}
	return result, err // Whatever the second attempt reports, the outcome of the first is unknown.
}

// reason returns the reason of a native error, as in docs/reference/errors.md.
func reason(err error) string {
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok {
			return info.Reason
		}
	}
	return ""
}
