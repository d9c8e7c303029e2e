// Leader elections. A leadership is an exclusive lock with a published value.

package quorate

import (
	"context"
	"fmt"
	"iter"
	"time"

	electionv1 "quorate.example/client/pb/election/v1"
	kvv1 "quorate.example/client/pb/kv/v1"
)

// Elections elects one leader among candidates, in the order of their campaigns.
type Elections struct{ c *Client }

// Leadership is a won election, which the client renews until it is resigned or lost.
type Leadership struct {
	lock Lock
	name string
}

// Campaign waits until the caller leads an election, whose name has 1 to 503 bytes. Observers then see
// value, such as an address, of at most 1,024 bytes. It takes each [CampaignOption], and
// is otherwise like [Locks.Acquire].
func (es *Elections) Campaign(ctx context.Context, name, value string, options ...CampaignOption) (*Leadership, error) {
	terms := lockTerms(name, options)
	request := &electionv1.CampaignRequest{
		Name: name, Value: value, Ttl: terms.Ttl, Wait: terms.Wait, Owner: terms.Owner, LockDelay: terms.LockDelay,
		SessionId: terms.SessionId, KeepPlace: terms.KeepPlace,
	}
	leadership := &Leadership{name: name}
	lock := &leadership.lock
	var err error
	lock.lease, err = hold(ctx, es.c, grant{
		label:   fmt.Sprintf("the leadership of %q", name),
		request: request,
		session: terms.session,
		acquire: func(ctx context.Context) (time.Duration, error) {
			won, err := call[*electionv1.CampaignResponse](ctx, es.c, request)
			lock.name, lock.token = won.GetLock(), won.GetFencingToken()
			return won.GetTtl().AsDuration(), err
		},
		renew: lock.renewal(es.c),
		withdraw: func(ctx context.Context) error {
			_, err := call[*electionv1.ResignResponse](ctx, es.c, &electionv1.ResignRequest{Name: name, CampaignRequestId: request.RequestId})
			return err
		},
		release: func(ctx context.Context) error {
			_, err := call[*electionv1.ResignResponse](ctx, es.c, &electionv1.ResignRequest{Name: name, FencingToken: lock.token})
			return err
		},
	})
	if err != nil {
		return nil, err
	}
	return leadership, nil
}

// Context returns the context for the leader's work, like [Lock.Context].
func (l *Leadership) Context() context.Context { return l.lock.Context() }

// Token returns the fencing token, which is larger than those of all earlier leaders.
func (l *Leadership) Token() uint64 { return l.lock.Token() }

// Proof returns the name and token of the election's lock, for require_lock of a raw request.
func (l *Leadership) Proof() *kvv1.HeldLock { return l.lock.Proof() }

// Proclaim changes the value that observers see. The error matches [ErrLost] if the leadership has ended.
func (l *Leadership) Proclaim(ctx context.Context, value string, options ...ChangeOption) error {
	request := &electionv1.ProclaimRequest{Name: l.name, FencingToken: l.Token(), Value: value, RequestId: chosenID(options)}
	_, err := call[*electionv1.ProclaimResponse](ctx, l.lock.lease.c, request)
	return err
}

// Resign ends the leadership, and elects the next candidate. Its context and errors are those of [Lock.Release].
func (l *Leadership) Resign(ctx context.Context) error { return l.lock.Release(ctx) }

// Leader is the leader of an election. The zero value means that there is none.
type Leader struct {
	// Value is what the leader has published.
	Value string
	// Token is its fencing token, which is never 0.
	Token uint64
	// Owner is the label from its campaign.
	Owner string
}

func leaderOf(l *electionv1.Leader) Leader {
	return Leader{l.GetValue(), l.GetFencingToken(), l.GetOwner()}
}

// Leader returns the current leader, or the zero value if there is none.
func (es *Elections) Leader(ctx context.Context, name string) (Leader, error) {
	state, err := call[*electionv1.LeaderResponse](ctx, es.c, &electionv1.LeaderRequest{Name: name})
	return leaderOf(state.GetLeader()), err
}

// Observe yields the current leader, and then each change. After an interruption it continues with the newest one.
func (es *Elections) Observe(ctx context.Context, name string) iter.Seq2[Leader, error] {
	return sequence(ctx, func(yield func(Leader) bool) error {
		var last *electionv1.ObserveResponse
		request := &electionv1.ObserveRequest{Name: name}
		for r, err := range stream[*electionv1.ObserveResponse](ctx, es.c, request, streamOptions{hasSnapshot: true}) {
			if err != nil {
				return err
			}
			// The next node may be behind the last one.
			if r.msg.Revision < last.GetRevision() {
				continue
			}
			leader := leaderOf(r.msg.Leader)
			if (last == nil || leader != leaderOf(last.Leader)) && !yield(leader) {
				return nil
			}
			last = r.msg
		}
		return nil
	})
}
