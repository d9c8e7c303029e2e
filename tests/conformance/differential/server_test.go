package differential

// Sends requests without a client library, which would check, retry and convert them.

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"quorate/conformance/rig"
)

type method struct {
	name string
	// path is that of the JSON gateway, which has no RangeStream.
	path     string
	response proto.Message
	writes   bool
}

var (
	get         = method{"KV/Range", "kv/range", &pb.RangeResponse{}, false}
	rangeStream = method{"KV/RangeStream", "", &pb.RangeStreamResponse{}, false}
	put         = method{"KV/Put", "kv/put", &pb.PutResponse{}, true}
	deleteRange = method{"KV/DeleteRange", "kv/deleterange", &pb.DeleteRangeResponse{}, true}
	txn         = method{"KV/Txn", "kv/txn", &pb.TxnResponse{}, true}
	compact     = method{"KV/Compact", "kv/compaction", &pb.CompactionResponse{}, true}
	grant       = method{"Lease/LeaseGrant", "lease/grant", &pb.LeaseGrantResponse{}, true}
	revoke      = method{"Lease/LeaseRevoke", "lease/revoke", &pb.LeaseRevokeResponse{}, true}
	keepAlive   = method{"Lease/LeaseKeepAlive", "lease/keepalive", &pb.LeaseKeepAliveResponse{}, false}
	timeToLive  = method{"Lease/LeaseTimeToLive", "lease/timetolive", &pb.LeaseTimeToLiveResponse{}, false}
	leases      = method{"Lease/LeaseLeases", "lease/leases", &pb.LeaseLeasesResponse{}, false}
	watch       = method{name: "Watch/Watch"}
)

type call struct {
	method
	request proto.Message
}

type outcome struct {
	code      codes.Code
	text      string
	responses []proto.Message
	// form describes a JSON body as far as the other fields do not.
	form string
}

func failure(err error) outcome {
	return outcome{code: status.Code(err), text: status.Convert(err).Message()}
}

// response returns the only response, or nil.
func (o outcome) response() proto.Message {
	if len(o.responses) != 1 {
		return nil
	}
	return o.responses[0]
}

// String has the status on its first line, and then one field on each. Two outcomes are equal if their texts are.
func (o outcome) String() string {
	text := fmt.Sprintln(o.code, o.text)
	if o.form != "" {
		text += fmt.Sprintln("JSON:", o.form)
	}
	for _, response := range o.responses {
		text += "response:\n" + prototext.Format(response)
	}
	return text
}

// add takes a response, without the parts that differ between two runs of etcd itself.
func (o *outcome) add(response proto.Message) {
	if part, ok := response.(*pb.RangeStreamResponse); ok {
		response = part.GetRangeResponse()
		// Only the last part may have a header.
		if before, ok := o.response().(*pb.RangeResponse); ok && before.GetHeader() == nil {
			proto.Merge(before, response)
			response, o.responses = before, nil
		}
	}
	if header := headerOf(response); header != nil {
		header.ClusterId, header.MemberId, header.RaftTerm = min(header.ClusterId, 1), min(header.MemberId, 1), min(header.RaftTerm, 1)
	}
	if lease, ok := response.(*pb.LeaseTimeToLiveResponse); ok {
		slices.SortFunc(lease.Keys, bytes.Compare)
		if lease.TTL > 0 && lease.TTL <= lease.GrantedTTL && lease.TTL > lease.GrantedTTL-1800 {
			lease.TTL = lease.GrantedTTL
		}
	}
	o.responses = append(o.responses, response)
}

func headerOf(response proto.Message) *pb.ResponseHeader {
	if headed, ok := response.(interface{ GetHeader() *pb.ResponseHeader }); ok {
		return headed.GetHeader()
	}
	return nil
}

type server struct {
	url        string
	connection *grpc.ClientConn
}

func connect(t *testing.T, url string) server {
	connection, err := grpc.NewClient(strings.TrimPrefix(url, "http://"), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	require.NoError(t, err)
	t.Cleanup(func() { connection.Close() })
	return server{url, connection}
}

// overGRPC treats each method as a stream with one request, which is the same on the wire.
func (s server) overGRPC(c call) (o outcome) {
	ctx, cancel := context.WithTimeout(context.Background(), rig.Timeout)
	defer cancel()
	stream, err := s.connection.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/etcdserverpb."+c.name)
	if err != nil {
		return failure(err)
	}
	// The errors of these two are also those of the response.
	_ = stream.SendMsg(c.request)
	_ = stream.CloseSend()
	for {
		response := proto.Clone(c.response)
		if err := stream.RecvMsg(response); errors.Is(err, io.EOF) {
			return o
		} else if err != nil {
			return failure(err)
		}
		o.add(response)
	}
}

func (s server) overJSON(c call) (o outcome) {
	format := protojson.MarshalOptions{UseProtoNames: true}
	reply, err := (&http.Client{Timeout: rig.Timeout}).Post(s.url+"/v3/"+c.path, "application/json", strings.NewReader(format.Format(c.request)))
	if err != nil {
		return outcome{code: codes.Unavailable, text: err.Error()}
	}
	defer reply.Body.Close()
	var body map[string]any
	if err := json.NewDecoder(reply.Body).Decode(&body); err != nil {
		return outcome{code: codes.DataLoss, text: err.Error()}
	}
	o.form = fmt.Sprint(reply.StatusCode, " ", reply.Header.Get("Content-Type"), " ", slices.Sorted(maps.Keys(body)))
	if reply.StatusCode != http.StatusOK {
		code, _ := body["code"].(float64)
		o.code, o.text = codes.Code(code), fmt.Sprint(body["message"])
		return o
	}
	if result, ok := body["result"].(map[string]any); ok {
		body = result
	} else {
		// The fields of a response are compared below.
		o.form = reply.Header.Get("Content-Type")
	}
	// A parser accepts several spellings of a message, but Patroni only etcd's.
	var canonical map[string]any
	response := proto.Clone(c.response)
	text, _ := json.Marshal(body)
	if protojson.Unmarshal(text, response) != nil || json.Unmarshal([]byte(format.Format(response)), &canonical) != nil ||
		!reflect.DeepEqual(body, canonical) {
		o.form = string(text)
	}
	o.add(response)
	return o
}

// watch starts a watch. The function that it returns reads all events until now, and cancels the watch.
func (s server) watch(create *pb.WatchCreateRequest) (finish func() outcome) {
	ctx, cancel := context.WithCancel(context.Background())
	defer time.AfterFunc(rig.Timeout, cancel).Stop()
	var created *pb.WatchResponse
	stream, err := pb.NewWatchClient(s.connection).Watch(ctx)
	if err == nil {
		_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
		created, err = stream.Recv()
	}
	return func() (o outcome) {
		defer cancel()
		defer time.AfterFunc(rig.Timeout, cancel).Stop()
		if err != nil {
			return failure(err)
		}
		o.add(created)
		progressed := make(chan struct{})
		go endWatch(stream, created.WatchId, progressed)
		for last, asking := created, true; !last.Canceled; {
			previous := o.responses[len(o.responses)-1].(*pb.WatchResponse)
			if last, err = stream.Recv(); err != nil {
				return failure(err)
			}
			switch {
			// Servers may divide events into responses as they like.
			case len(last.Events) > 0 && len(previous.Events) > 0 && last.WatchId == previous.WatchId:
				previous.Events = append(previous.Events, last.Events...)
			case len(last.Events) > 0:
				o.add(&pb.WatchResponse{WatchId: last.WatchId, Events: last.Events})
			case last.Canceled:
				o.add(last)
			case asking:
				o.add(last)
				asking = false
				close(progressed)
			}
		}
		return o
	}
}

// endWatch repeats the request for progress, which etcd ignores until the watch has caught up, and then cancels it.
func endWatch(stream pb.Watch_WatchClient, id int64, progressed <-chan struct{}) {
	for stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}) == nil {
		select {
		case <-progressed:
			_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}})
			return
		case <-time.After(10 * time.Millisecond):
		}
	}
}
