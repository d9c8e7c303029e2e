// The rules of retries, against nodes that follow a script. The folder scenarios has the real faults.

package quorate

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/emptypb"

	kvv1 "quorate.example/client/pb/kv/v1"
	lockv1 "quorate.example/client/pb/lock/v1"
)

type fakeCall struct {
	grpc.ServerStream
	method string
	number int // It counts the node's calls from 0, without probes.
}

// fakeNode returns the address of a node that answers probes, and passes all other calls to handle.
func fakeNode(t *testing.T, handle func(fakeCall) error, options ...grpc.ServerOption) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	var calls atomic.Int64
	server := grpc.NewServer(append(options, grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
		path, _ := grpc.MethodFromServerStream(s)
		if filepath.Base(path) == "Check" {
			return s.SendMsg(&emptypb.Empty{})
		}
		return handle(fakeCall{s, filepath.Base(path), int(calls.Add(1) - 1)})
	}))...)
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	return listener.Addr().String()
}

// refusal returns the status of a node. The facts are KEY=VALUE.
func refusal(reason Reason, facts ...string) error {
	info := &errdetails.ErrorInfo{Reason: string(reason), Metadata: map[string]string{}}
	for _, fact := range facts {
		key, value, _ := strings.Cut(fact, "=")
		info.Metadata[key] = value
	}
	code := codes.FailedPrecondition
	switch finalities[reason] {
	case finalityTransient:
		code = codes.Unavailable
	case finalityInDoubt:
		code = codes.Unknown
	}
	s, _ := status.New(code, string(reason)).WithDetails(info)
	return s.Err()
}

// putAgainst sends a put to a node that responds with these errors and then succeeds.
// It returns the request id of each attempt.
func putAgainst(t *testing.T, script ...error) (ids []string, err error) {
	seen := make(chan string, len(script)+1)
	c := connect(t, Options{Endpoints: []string{fakeNode(t, func(call fakeCall) error {
		var request kvv1.PutRequest
		call.RecvMsg(&request)
		seen <- request.RequestId
		if call.number < len(script) {
			return script[call.number]
		}
		return call.SendMsg(&kvv1.PutResponse{})
	})}})
	_, err = c.KV.Put(testContext(t), "k", nil)
	for len(seen) > 0 {
		ids = append(ids, <-seen)
	}
	return ids, err
}

func TestOutcomesFollowTheSharedVectors(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../proto/quorate/options/v1/vectors.txt")
	check(t, err)
	tested := 0
	for line := range strings.Lines(string(text)) {
		words := strings.Fields(line)
		if len(words) == 0 || words[0] == "#" {
			continue
		}
		tested++
		if words[0] == "faults" {
			for code := codes.Canceled; code <= codes.Unauthenticated; code++ {
				isListed := slices.ContainsFunc(words[1:], func(name string) bool {
					var listed codes.Code
					check(t, listed.UnmarshalJSON([]byte(`"`+name+`"`)))
					return listed == code
				})
				wantEqual(t, fromRPC(status.Error(code, ""), true).isFault(), isListed)
			}
			continue
		}
		reason, settles := Reason(words[1]), words[0] == "settles"
		refused := refusal(reason, words[2:]...)
		if e := fromRPC(refused, true); e.settles() != settles {
			t.Errorf("wrong verdict for %s", line)
		} else if e.isTransient() {
			continue
		}
		ids, err := putAgainst(t, refusal(ReasonOutcomeUnknown), refused)
		if errors.Is(err, ErrUnknownOutcome) == settles || errors.Is(err, reason) != settles {
			t.Errorf("got %v after an unknown outcome, for %s", err, line)
		}
		if !settles {
			wantEqual(t, asError(err).RequestID, ids[0])
		}
		_, err = putAgainst(t, refusal(ReasonNotLeader), refused)
		wantError(t, err, reason)
	}
	wantEqual(t, tested > 10, true)
}

func TestAllAttemptsHaveOneUUIDv7(t *testing.T) {
	t.Parallel()
	ids, err := putAgainst(t, refusal(ReasonNoQuorum), refusal(ReasonOutcomeUnknown), status.Error(codes.Unavailable, "cut"))
	check(t, err)
	wantEqual(t, len(ids), 4)
	wantEqual(t, len(slices.Compact(ids)), 1)
	wantEqual(t, uuidPattern.MatchString(ids[0]) && ids[0][14] == '7', true)
}

func TestAForgottenRequestGetsANewIDOnlyIfItIsNotInDoubt(t *testing.T) {
	t.Parallel()
	// The cluster's clock is at 2^44 ms, in the year 2527.
	forgotten := refusal(ReasonRequestForgotten, "cluster_time_ms=17592186044416")
	ids, err := putAgainst(t, forgotten)
	check(t, err)
	wantEqual(t, ids[1][:6], "100000")
	_, err = putAgainst(t, refusal(ReasonOutcomeUnknown), forgotten)
	wantError(t, err, ErrUnknownOutcome)
}

func TestATextGivesTheRequestIDOfThePythonClient(t *testing.T) {
	wantEqual(t, asUUID("order-17"), "d621176a-682b-50be-b3e8-2cee99583f6c")
}

func TestACallFindsTheLeaderThatARefusalNames(t *testing.T) {
	t.Parallel()
	leader := fakeNode(t, func(call fakeCall) error { return call.SendMsg(&kvv1.PutResponse{Revision: 7}) })
	follower := fakeNode(t, func(fakeCall) error { return refusal(ReasonNotLeader, "leader_address="+leader) })
	wantEqual(t, mustPut(t, connect(t, Options{Endpoints: []string{follower}}), "k", ""), 7)
}

func TestARefusalDoesNotSettleTheAttemptAtASilentNode(t *testing.T) {
	t.Parallel()
	var attempts atomic.Int64
	handle := func(call fakeCall) error {
		if attempts.Add(1) == 1 {
			<-call.Context().Done()
		}
		return refusal(ReasonNoSpace)
	}
	c := connect(t, Options{Endpoints: []string{fakeNode(t, handle), fakeNode(t, handle)}})
	_, err := c.KV.Put(testContext(t), "k", nil)
	wantError(t, err, ErrUnknownOutcome)
	wantEqual(t, strings.Contains(err.Error(), "NO_SPACE"), true)
}

func TestOnlyAChangeThatWasSentIsInDoubt(t *testing.T) {
	t.Parallel()
	arrived := make(chan struct{})
	c := connect(t, Options{Endpoints: []string{fakeNode(t, func(call fakeCall) error {
		arrived <- struct{}{}
		<-call.Context().Done()
		return nil
	})}})
	interrupt := func() context.Context {
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			<-arrived
			cancel()
		}()
		return ctx
	}
	_, err := c.KV.Put(interrupt(), "k", nil)
	wantError(t, err, ErrUnknownOutcome)
	wantError(t, err, context.Canceled)
	_, err = c.KV.Get(interrupt(), "k")
	wantError(t, err, context.Canceled)
	wantEqual(t, errors.Is(err, ErrUnknownOutcome), false)

	// This listener never completes a connection.
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	defer listener.Close()
	c = connect(t, Options{Endpoints: []string{listener.Addr().String()}, Timeout: 100 * time.Millisecond})
	_, err = c.KV.Put(t.Context(), "k", nil)
	wantError(t, err, ErrUnavailable)
}

func TestARefusedTokenIsReadAgain(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "token")
	check(t, os.WriteFile(file, []byte("old\n"), 0o600))
	c := connect(t, Options{TokenFile: file, Endpoints: []string{fakeNode(t, func(call fakeCall) error {
		if call.number == 1 && metadata.ValueFromIncomingContext(call.Context(), "authorization")[0] == "Bearer new" {
			return call.SendMsg(&kvv1.PutResponse{})
		}
		os.WriteFile(file, []byte("new\n"), 0o600)
		return status.Error(codes.Unauthenticated, "revoked")
	})}})
	mustPut(t, c, "k", "")
	_, err := c.KV.Put(testContext(t), "k", nil)
	wantEqual(t, status.Code(err), codes.Unauthenticated)
}

func TestARequestThatCannotBeEncodedIsInvalid(t *testing.T) {
	ctx, c := setup(t)
	_, err := c.Events.Append(ctx, "\xff", []Event{{Type: "T"}})
	wantError(t, err, ReasonInvalidArgument)
	wantError(t, drainError(c.Events.Subscribe(ctx, "\xff")), ReasonInvalidArgument)
}

func TestEachCallThatCloseInterruptsReportsThat(t *testing.T) {
	t.Parallel()
	const rounds, calls = 20, 50
	arrived := make(chan struct{}, calls)
	address := fakeNode(t, func(call fakeCall) error {
		arrived <- struct{}{}
		<-call.Context().Done()
		return nil
	})
	for range rounds {
		c := connect(t, Options{Endpoints: []string{address}})
		var callers sync.WaitGroup
		for range calls {
			callers.Go(func() {
				if _, err := c.KV.Put(t.Context(), "k", nil); !errors.Is(err, ErrClosed) || !errors.Is(err, ErrUnknownOutcome) {
					t.Errorf("got %v, want an unknown outcome and ErrClosed", err)
				}
			})
		}
		for range calls {
			<-arrived
		}
		c.Close()
		callers.Wait()
	}
}

func TestARenewalPassesAConnectionThatIsFullOfStreamsOrWaits(t *testing.T) {
	t.Parallel()
	const streamsMax = 2
	for _, occupy := range []func(context.Context, *Client){
		func(ctx context.Context, c *Client) { c.Elections.Campaign(ctx, "e", "") },
		func(ctx context.Context, c *Client) { drainError(c.Events.Subscribe(ctx, "s")) },
	} {
		ctx, cancel := context.WithCancel(testContext(t))
		defer cancel()
		arrived := make(chan struct{})
		c := connect(t, Options{Endpoints: []string{fakeNode(t, func(call fakeCall) error {
			if call.method == "Campaign" || call.method == "Subscribe" {
				select {
				case arrived <- struct{}{}:
				case <-ctx.Done():
				}
				<-ctx.Done()
				return refusal(ReasonNoSpace)
			}
			if call.method == "Acquire" {
				return call.SendMsg(&lockv1.AcquireResponse{Ttl: durationpb.New(time.Hour)})
			}
			call.RecvMsg(&emptypb.Empty{})
			return call.SendMsg(&emptypb.Empty{})
		}, grpc.MaxConcurrentStreams(streamsMax))}})
		lock := mustAcquire(t, c, "l")
		for range streamsMax {
			go occupy(ctx, c)
			<-arrived
		}
		check(t, errorOf(lock.lease.renew(ctx, time.Hour)))
	}
}

// oneStreamNode takes one stream for each connection, and reports each subscription. It grants all locks.
func oneStreamNode(t *testing.T, subscribed chan<- struct{}) string {
	return fakeNode(t, func(call fakeCall) error {
		if call.method == "Subscribe" {
			subscribed <- struct{}{}
			<-call.Context().Done()
			return nil
		}
		return call.SendMsg(&lockv1.AcquireResponse{Ttl: durationpb.New(time.Hour)})
	}, grpc.MaxConcurrentStreams(1))
}

func TestALockIsGrantedWhileStreamsFillTheirConnection(t *testing.T) {
	t.Parallel()
	subscribed := make(chan struct{}, 1)
	c := connect(t, Options{Endpoints: []string{oneStreamNode(t, subscribed)}})
	go drainError(c.Events.Subscribe(testContext(t), "s"))
	<-subscribed
	mustAcquire(t, c, "l")
}

func TestAStreamLeavesAFullConnectionAndFailsIfAllAreFull(t *testing.T) {
	t.Parallel()
	ctx, subscribed, ended := testContext(t), make(chan struct{}, 2), make(chan error, 2)
	endpoints := []string{oneStreamNode(t, subscribed), oneStreamNode(t, subscribed)}
	c := connect(t, Options{Endpoints: endpoints[:1], Timeout: 2 * time.Second})
	for i, endpoint := range endpoints {
		check(t, c.nodes.add(endpoint))
		c.nodes.avoid(c.nodes.all[i]) // So the second stream begins at the full connection.
		go func() { ended <- drainError(c.Events.Subscribe(ctx, "s")) }()
		select {
		case <-subscribed:
		case err := <-ended:
			t.Fatal(err)
		}
	}
	err := drainError(c.Events.Subscribe(ctx, "s"))
	wantError(t, err, ErrUnavailable)
	wantEqual(t, strings.Contains(err.Error(), "--streams-per-connection-max"), true)
}
