// Keys with a TTL. Each put opens a lease that is never renewed, and binds only its key to it.
// A later put replaces that binding, so the old lease cannot delete the new value.

package quorate

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	kvv1 "quorate.example/client/pb/kv/v1"
	sessionv1 "quorate.example/client/pb/session/v1"
)

// ttlOwner is the label of these leases, as in the other clients.
const ttlOwner = "ttl of a key"

func (kv *KV) putWithTTL(ctx context.Context, request *kvv1.PutRequest, ttl *durationpb.Duration) (uint64, error) {
	if request.SessionId != 0 || request.RequestId != "" {
		return 0, invalid("a put with a TTL takes neither InSession nor RequestID")
	}
	if ttl.AsDuration() < time.Second {
		return 0, invalid("the TTL is %v; choose at least 1 s", ttl.AsDuration())
	}
	request.LeaseId = 1 + rand.Int64N(math.MaxInt64)
	lease := &sessionv1.OpenSessionRequest{Ttl: ttl, Owner: ttlOwner, LeaseId: request.LeaseId}
	if _, err := call[*sessionv1.OpenSessionResponse](ctx, kv.c, lease); errors.Is(err, ErrUnknownOutcome) {
		kv.closeUnused(ctx, request.LeaseId)
		failure := unavailable("the key was not written, because its lease failed: %v", err)
		failure.cause = asError(err).cause
		return 0, failure
	} else if err != nil {
		return 0, err
	}
	// A caller that may not read the key leaves the old lease to expire.
	old, _ := call[*kvv1.RangeResponse](ctx, kv.c, &kvv1.RangeRequest{Key: request.Key, KeysOnly: true})
	done, err := call[*kvv1.PutResponse](ctx, kv.c, request)
	switch {
	case errors.Is(err, ErrUnknownOutcome):
		// The put may still arrive, and then needs its lease.
	case err != nil:
		kv.closeUnused(ctx, request.LeaseId)
	case len(old.GetKvs()) > 0:
		kv.closeUnused(ctx, old.Kvs[0].LeaseId)
	}
	// A repetition has another lease, and so is another request.
	return done.GetRevision(), withoutID(err)
}

// closeUnused closes the lease of a TTL unless it has a key, so that repeated puts do not collect leases.
// It works in the background. If it fails, the lease expires.
func (kv *KV) closeUnused(ctx context.Context, leaseID int64) {
	if leaseID == 0 || !kv.c.enter() {
		return
	}
	ctx = context.WithoutCancel(ctx)
	go func() {
		defer kv.c.tasks.Done()
		found, _ := call[*sessionv1.DescribeResponse](ctx, kv.c, &sessionv1.DescribeRequest{LeaseId: leaseID})
		if lease := found.GetSession(); lease.GetOwner() == ttlOwner && lease.GetKeyCount() == 0 {
			_, _ = call[*sessionv1.CloseSessionResponse](ctx, kv.c, &sessionv1.CloseSessionRequest{SessionId: lease.SessionId})
		}
	}()
}
