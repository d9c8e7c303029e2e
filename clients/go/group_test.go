package quorate

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	groupv1 "quorate.example/client/pb/group/v1"
)

// newGroup creates a group and a stream with the same name, and one event of each type.
func newGroup(t *testing.T, c *Client, options GroupOptions, types ...string) string {
	t.Helper()
	options.Stream = unique(t)
	check(t, c.Groups.Create(t.Context(), options.Stream, options))
	appendTypes(t, c, options.Stream, types...)
	return options.Stream
}

// consumeCount acknowledges so many events, and returns the type, attempt and reason of each.
func consumeCount(ctx context.Context, t *testing.T, c *Client, group string, count int) map[string]string {
	t.Helper()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	seen := map[string]string{}
	wantError(t, c.Groups.Consume(ctx, group, func(_ context.Context, d Delivery) error {
		if seen[d.Type] = fmt.Sprint(d.Attempt, " ", d.Reason); len(seen) == count {
			cancel()
		}
		return nil
	}), context.Canceled)
	return seen
}

// skipAtFailedFetch is a log. A consumer writes this message in its caller's goroutine.
type skipAtFailedFetch struct{ t *testing.T }

func (s skipAtFailedFetch) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "fetch failed") {
		s.t.Skipf("starting again after %s", line)
	}
	return len(line), nil
}

// withoutFailedFetch is like setup, but repeats the test if a fetch fails. The events of a lost
// response would return only after the AckTimeout, and with one more attempt.
func withoutFailedFetch(t *testing.T, test func(context.Context, *testing.T, *Client)) {
	t.Parallel()
	ctx := testContext(t)
	for run, isSkipped := 1, true; isSkipped; run++ {
		isSkipped = false
		t.Run(fmt.Sprint(run), func(t *testing.T) {
			defer func() { isSkipped = t.Skipped() }()
			logger := slog.New(slog.NewTextHandler(skipAtFailedFetch{t}, nil))
			test(ctx, t, connect(t, Options{Endpoints: sharedCluster.Endpoints(), Logger: logger}))
		})
	}
}

func TestAHandlersResultSettlesItsEvent(t *testing.T) { withoutFailedFetch(t, settleEachResult) }

func settleEachResult(ctx context.Context, t *testing.T, c *Client) {
	group := newGroup(t, c, GroupOptions{AckTimeout: time.Hour, MaxAttempts: 2}, "ack", "skip", "park", "retry", "fail")
	wantError(t, c.Groups.Create(ctx, group, GroupOptions{Stream: group, Strategy: OrderedByKey}), ReasonGroupExists)
	running, cancel := context.WithCancel(ctx)
	defer cancel()
	attempts := map[string]uint32{}
	results := map[string]error{
		"skip":  Skip(),
		"park":  fmt.Errorf("wrapped: %w", Park(errors.New("\xff"+strings.Repeat("é", 1000)))),
		"retry": RetryAfter(time.Millisecond, errors.New("busy")),
		"fail":  errors.New("broken"),
	}
	wantError(t, c.Groups.Consume(running, group, func(_ context.Context, d Delivery) error {
		if attempts[d.Type]++; attempts["retry"]+attempts["fail"] == 4 {
			cancel()
		}
		return results[d.Type]
	}, BatchSize(5)), context.Canceled)
	wantEqual(t, fmt.Sprint(attempts), "map[ack:1 fail:2 park:1 retry:2 skip:1]")
	parked, err := drain(c.Groups.Parked(ctx, group))
	check(t, err)
	wantEqual(t, len(parked), 3)
	wantEqual(t, parked[0].Reason[:11]+" "+parked[1].Reason+" "+parked[2].Reason, "wrapped: é busy broken")
	check(t, c.Groups.Replay(ctx, group, []uint64{parked[1].Position}))
	wantEqual(t, consumeCount(ctx, t, c, group, 1)["retry"][:2], "1 ")
	progress, err := c.Groups.Describe(ctx, group)
	check(t, err)
	wantEqual(t, [2]uint64{progress.Lag, progress.ParkedCount}, [2]uint64{0, 2})
	check(t, c.Groups.Delete(ctx, group))
	wantError(t, c.Groups.Consume(ctx, group, nil), ReasonGroupNotFound)
}

func TestAConsumerThatEndsReturnsTheRestOfItsBatch(t *testing.T) {
	for reason, end := range map[string]func(cancel func()) error{
		"context canceled":     func(cancel func()) error { cancel(); return context.Canceled },
		"lost":                 func(func()) error { return ErrLost },
		"its handler panicked": func(func()) error { panic(errors.New("its handler panicked")) },
	} {
		t.Run(reason, func(t *testing.T) {
			withoutFailedFetch(t, func(ctx context.Context, t *testing.T, c *Client) {
				group := newGroup(t, c, GroupOptions{AckTimeout: time.Hour}, "done", "ends", "rest")
				running, cancel := context.WithCancel(ctx)
				defer cancel()
				var err, panicked any
				func() {
					defer func() { panicked = recover() }()
					err = c.Groups.Consume(running, group, func(_ context.Context, d Delivery) error {
						if d.Type == "done" {
							return nil
						}
						return end(cancel)
					}, BatchSize(3))
				}()
				if strings.Contains(reason, "panicked") {
					err = panicked
				}
				wantEqual(t, fmt.Sprint(err), reason)
				wantEqual(t, fmt.Sprint(consumeCount(ctx, t, c, group, 2)), "map[ends:2 "+reason+" rest:2 its consumer did not begin it]")
			})
		})
	}
}

func TestADeliveryIsExtendedWhileItsHandlerRuns(t *testing.T) {
	ctx, c := setup(t)
	// On a slow machine a delivery can expire, so one of any number must outlast its timeout.
	for wasKept := false; !wasKept; {
		group := newGroup(t, c, GroupOptions{AckTimeout: time.Second}, "T")
		running, cancel := context.WithCancel(ctx)
		wantError(t, c.Groups.Consume(running, group, func(handling context.Context, _ Delivery) error {
			rival := &groupv1.FetchRequest{Group: group, Consumer: "rival"}
			setWait(rival, time.Now().Add(2500*time.Millisecond))
			taken, err := Call[*groupv1.FetchResponse](ctx, c, rival)
			wasKept = err == nil && len(taken.Deliveries) == 0 && handling.Err() == nil
			cancel()
			return nil
		}), context.Canceled)
		cancel()
	}
}

func TestAHandlersContextEndsWhenTheClusterReportsItsDeliveryAsExpired(t *testing.T) {
	ctx, c := setup(t)
	// The short timeout makes extensions frequent. The unwrapped cause distinguishes the report from the local deadline.
	group := newGroup(t, c, GroupOptions{AckTimeout: 3 * time.Second, MaxAttempts: 1000}, "T")
	running, cancel := context.WithCancel(ctx)
	defer cancel()
	wantError(t, c.Groups.Consume(running, group, func(handling context.Context, _ Delivery) error {
		_, err := Call[*groupv1.SeekResponse](ctx, c, &groupv1.SeekRequest{Group: group})
		check(t, err)
		if <-handling.Done(); context.Cause(handling) == ErrDeliveryExpired {
			cancel()
		}
		return handling.Err()
	}), context.Canceled)
}

func TestAConsumerEndsItsHandlersContextInAnOutageAndOutlastsIt(t *testing.T) {
	ctx, c, cluster := setupAlone(t)
	group := newGroup(t, c, GroupOptions{AckTimeout: time.Second, MaxAttempts: 1000}, "first")
	running, cancel := context.WithCancel(ctx)
	defer cancel()
	var cause error
	wantError(t, c.Groups.Consume(running, group, func(handling context.Context, d Delivery) error {
		if d.Type == "last" {
			cancel()
		} else if cause == nil {
			// After this time the consumer most likely knows the timeout. Otherwise the test takes 30 s.
			sleep(handling, 2*consumerPause)
			cluster.Kill(cluster.Nodes()[0])
			<-handling.Done()
			cause = context.Cause(handling)
			cluster.Heal()
			appendTypes(t, c, group, "last")
		}
		return nil
	}), context.Canceled)
	wantError(t, cause, ErrDeliveryExpired)
}
