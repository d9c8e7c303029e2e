package traffic

import (
	"context"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	rpcstatus "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/dynamicpb"
)

const (
	// A stream ends after this many calls, so that both long streams and their ends occur.
	streamCalls = 1000
	answered    = "native calls that were answered in a batch"
)

type batchedCall struct {
	fields   Fields
	response []byte
	done     chan error
}

type exchangeResponse struct {
	Answers []struct {
		ID                int `json:",string"`
		Response, Details []byte
		More              bool
		Code              int32
		Message           string
	}
}

// UseBatches sends half of the native calls of each node on one stream. Call it before Start.
func (s *Traffic) UseBatches() {
	for _, n := range s.native {
		n.learn(s.t, batchService)
		n.batches = make(chan *batchedCall)
		go func() {
			for ctx := s.t.Context(); ; {
				select {
				case first := <-n.batches:
					s.exchange(ctx, n, first)
				case <-ctx.Done():
					return
				}
			}
		}()
	}
}

// TestBatches checks that calls were answered in batches, and that the first node, which is never killed, has counted streams.
func (s *Traffic) TestBatches(t *testing.T) {
	require.Positive(t, s.totals.snapshot()[answered])
	response, err := s.cluster.Nodes[0].Get("/metrics")
	require.NoError(t, err)
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	require.Regexp(t, `quorate_grpc_(requests_total|open_requests)\{[^}]*method="Exchange"[^}]*\} [1-9]`, string(page))
}

func (n *native) callInBatch(ctx context.Context, service, name string, request Fields) (result Response, err error) {
	method := n.method(service, name)
	input, err := toMessage(method.Input(), request)
	if err != nil {
		return result, err
	}
	encoded, err := proto.Marshal(input)
	if err != nil {
		return result, err
	}
	call := &batchedCall{fields: Fields{"method": "/" + service + "/" + name, "request": encoded}, done: make(chan error, 1)}
	if deadline, ok := ctx.Deadline(); ok {
		call.fields["timeout"] = fmt.Sprintf("%.3fs", max(0, time.Until(deadline).Seconds()))
	}
	select {
	case n.batches <- call:
	case <-ctx.Done():
	}
	select {
	case err = <-call.done:
	case <-ctx.Done():
		err = status.FromContextError(ctx.Err()).Err()
	}
	if err != nil {
		return result, err
	}
	output := dynamicpb.NewMessage(method.Output())
	if err = proto.Unmarshal(call.response, output); err == nil {
		err = fromMessage(output, &result)
	}
	return result, err
}

// exchange runs one stream. The calls that it leaves without an answer have an unknown outcome.
func (s *Traffic) exchange(ctx context.Context, n *native, first *batchedCall) {
	ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+n.token))
	defer cancel()
	method, broken := n.method(batchService, "Exchange"), status.Error(codes.Unavailable, "the stream of calls has ended")
	stream, err := n.connection.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, "/"+batchService+"/Exchange")
	if err != nil {
		first.done <- broken
		return
	}
	responses := make(chan exchangeResponse)
	go func() {
		defer close(responses)
		for {
			var response exchangeResponse
			if output := dynamicpb.NewMessage(method.Output()); stream.RecvMsg(output) != nil || fromMessage(output, &response) != nil {
				return
			}
			responses <- response
		}
	}()
	open, calls, last := map[int]*batchedCall{}, n.batches, 0
	send := func(call *batchedCall) {
		last++
		open[last], call.fields["id"] = call, last
		request, err := toMessage(method.Input(), Fields{"calls": []Fields{call.fields}})
		if err != nil {
			panic(err)
		}
		_ = stream.SendMsg(request) // RecvMsg returns the error of the stream.
		if last == streamCalls {
			calls, _ = nil, stream.CloseSend()
		}
	}
	for send(first); ; {
		select {
		case call := <-calls:
			send(call)
		case response, ok := <-responses:
			if !ok {
				for _, call := range open {
					call.done <- broken
				}
				return
			}
			for _, answer := range response.Answers {
				call := open[answer.ID]
				if call.response = append(call.response, answer.Response...); answer.More {
					continue
				}
				var outcome rpcstatus.Status
				_ = proto.Unmarshal(answer.Details, &outcome) // Without details, the checks see no reason.
				outcome.Code, outcome.Message = answer.Code, answer.Message
				call.done <- status.ErrorProto(&outcome)
				delete(open, answer.ID)
				s.totals.add(answered, 1)
			}
		}
	}
}
