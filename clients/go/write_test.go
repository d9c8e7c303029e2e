// Options: no call ignores one, and each reported request id can be passed back.

package quorate

import (
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/emptypb"

	discoveryv1 "quorate.example/client/pb/discovery/v1"
	electionv1 "quorate.example/client/pb/election/v1"
	lockv1 "quorate.example/client/pb/lock/v1"
)

func errorOf[T any](_ T, err error) error { return err }

// fits reports whether the result of a constructor compiles as the last argument of a function.
func fits(constructor, function any) bool {
	f := reflect.TypeOf(function)
	return reflect.TypeOf(constructor).Out(0).AssignableTo(f.In(f.NumIn() - 1).Elem())
}

func TestAnOptionOfAnotherCallDoesNotCompile(t *testing.T) {
	wantEqual(t, fits(InSession, (*KV).Put) && fits(InSession, OpPut) && fits(TTL, (*Sessions).Open), true)
	for i, wrong := range [][2]any{
		{InSession, (*KV).Delete}, {InSession, (*KV).DeletePrefix}, {InSession, (*KV).Txn},
		{InSession, (*KV).TxnWithEvents}, {InSession, (*Events).Append},
		{RequireLock, (*KV).Txn}, {RequireLock, OpPut}, {RequireLock, (*Events).Trim},
		{Wait, (*Sessions).Open}, {LockDelay, (*Sessions).Open}, {Shared, (*Elections).Campaign}, {Permits, (*Elections).Campaign},
	} {
		if fits(wrong[0], wrong[1]) {
			t.Errorf("pair %d compiles", i)
		}
	}
}

func TestAnOptionThatWouldHaveNoEffectIsRefused(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	c := connect(t, Options{Endpoints: []string{fakeNode(t, func(fakeCall) error { return refusal(ReasonNoSpace) })}})
	a, b, unmatched := RequireLock(&Lock{name: "a"}), RequireLock(&Lock{name: "b"}), ExpectNoMatch(1, Filter{})
	for i, err := range []error{
		errorOf(c.KV.Put(ctx, "k", nil, a, b)),
		errorOf(c.KV.Delete(ctx, "k", a, b)),
		errorOf(c.KV.TxnWithEvents(ctx, Txn{}, "s", nil, a, b)),
		errorOf(c.Events.Append(ctx, "s", nil, ExpectVersion(1), ExpectStream())),
		errorOf(c.Events.Append(ctx, "s", nil, unmatched, unmatched)),
		errorOf(c.Locks.Acquire(ctx, "l", Shared(), Permits(0))),
		drainError(c.SQL.Query(ctx, "SELECT 1", RequestID("id"))),
		drainError(c.SQL.Lookup(ctx, "v", RequestID("id"))),
	} {
		if err == nil || asError(err).Reason != ReasonInvalidArgument {
			t.Errorf("call %d returned %v", i, err)
		}
	}
}

func TestAnUnknownOutcomeHasAnIDOnlyIfItsCallTakesOne(t *testing.T) {
	t.Parallel()
	ctx, hour := testContext(t), durationpb.New(time.Hour)
	// The node grants at first. Its fault then leaves each change in doubt at once.
	grants := map[string]proto.Message{
		"Acquire":  &lockv1.AcquireResponse{Ttl: hour},
		"Campaign": &electionv1.CampaignResponse{Ttl: hour},
		"Register": &discoveryv1.RegisterResponse{Ttl: hour},
	}
	var isBroken atomic.Bool
	c := connect(t, Options{Endpoints: []string{fakeNode(t, func(call fakeCall) error {
		call.RecvMsg(&emptypb.Empty{})
		if !isBroken.Load() {
			return call.SendMsg(grants[call.method])
		}
		return status.Error(codes.Internal, "broken")
	})}})
	lock := mustAcquire(t, c, "l")
	leadership, err := c.Elections.Campaign(ctx, "e", "")
	check(t, err)
	instance := mustRegister(t, c, "api", "a:1", RegisterOptions{})
	isBroken.Store(true)
	wantID := func(want string, failures ...error) {
		t.Helper()
		for i, err := range failures {
			wantError(t, err, ErrUnknownOutcome)
			if got := asError(err).RequestID; got != want {
				t.Errorf("call %d has the id %q, want %q", i, got, want)
			}
		}
	}
	text := asError(errorOf(c.KV.Put(ctx, "k", nil))).RequestID
	id := RequestID(text)
	wantID(text,
		errorOf(c.KV.Put(ctx, "k", nil, id)),
		errorOf(c.KV.Delete(ctx, "k", id)),
		errorOf(c.KV.DeletePrefix(ctx, "k", id)),
		errorOf(c.KV.Txn(ctx, Txn{}, id)),
		errorOf(c.KV.TxnWithEvents(ctx, Txn{}, "s", nil, id)),
		errorOf(c.Events.Append(ctx, "s", nil, id)),
		c.Events.Trim(ctx, "s", 1, id),
		c.Groups.Create(ctx, "g", GroupOptions{RequestID: text}),
		c.Groups.Replay(ctx, "g", []uint64{1}, id),
		c.Groups.Delete(ctx, "g", id),
		errorOf(c.Config.Publish(ctx, "d", FormatText, "", id)),
		c.Config.Delete(ctx, "d", id),
		errorOf(c.SQL.Exec(ctx, "DROP SOURCE s", id)),
		leadership.Proclaim(ctx, "", id),
		errorOf(c.Discovery.Register(ctx, "api", "a:1", RegisterOptions{RequestID: text})),
		instance.SetDraining(ctx, true, id),
		instance.SetHealth(ctx, HealthPassing, "", id),
	)
	wantID("",
		errorOf(c.Locks.Acquire(ctx, "l")),
		errorOf(c.Elections.Campaign(ctx, "e", "")),
		errorOf(c.Sessions.Open(ctx)),
		lock.Release(ctx),
		leadership.Resign(ctx),
		instance.Close(ctx),
	)
}

func TestAStatementWithARepeatedRequestIDTakesEffectOnce(t *testing.T) {
	ctx, c := setup(t)
	name := strings.ToLower(unique(t))
	create := "CREATE SOURCE " + name + " (n INT) FROM STREAM 's'"
	for range 2 {
		check(t, errorOf(c.SQL.Exec(ctx, create, RequestID(name))))
	}
	wantEqual(t, errorOf(c.SQL.Exec(ctx, create)) != nil, true)
}
