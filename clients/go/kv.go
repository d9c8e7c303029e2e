// Keys: reads, writes and watches. Transactions are in txn.go, and keys that expire in kv_ttl.go.

package quorate

import (
	"cmp"
	"context"
	"iter"

	kvv1 "quorate.example/client/pb/kv/v1"
)

// KV reads, writes and watches keys. A key is any bytes, and not empty. Reads are linearizable.
type KV struct{ c *Client }

// Entry is a version of a key.
type Entry struct {
	Key   string
	Value []byte
	// Revision is that of the key's last change.
	Revision uint64
	// CreateRevision is that of the put that created the key.
	CreateRevision uint64
	// Version counts the puts since then, from 1.
	Version uint64
}

func entryOf(kv *kvv1.KeyValue) Entry {
	return Entry{string(kv.GetKey()), kv.GetValue(), kv.GetModRevision(), kv.GetCreateRevision(), kv.GetVersion()}
}

// prefixRange returns the range of all keys with a prefix.
func prefixRange(prefix string) (key, end []byte) {
	key = []byte(cmp.Or(prefix, "\x00"))
	for i := len(prefix) - 1; i >= 0; i-- {
		if prefix[i] < 0xff {
			return key, append([]byte(prefix[:i]), prefix[i]+1)
		}
	}
	return key, []byte{0}
}

// Get returns a key. If it does not exist, the error matches [ReasonKeyNotFound].
func (kv *KV) Get(ctx context.Context, key string) (Entry, error) {
	return kv.GetAt(ctx, key, 0)
}

// GetAt is like [KV.Get] for the key as it was at this revision, or for 0 at the newest.
// It fails with [ReasonCompacted] if the revision is no longer kept, and with [ReasonFutureRevision].
func (kv *KV) GetAt(ctx context.Context, key string, revision uint64) (Entry, error) {
	found, err := call[*kvv1.RangeResponse](ctx, kv.c, &kvv1.RangeRequest{Key: []byte(key), Revision: revision})
	if err != nil {
		return Entry{}, err
	}
	if len(found.Kvs) == 0 {
		return Entry{}, notFound(ReasonKeyNotFound, "key %q does not exist", key)
	}
	return entryOf(found.Kvs[0]), nil
}

// Revision returns the newest revision of all keys. With permissions, the user must be able to read key,
// which need not exist. To mirror a prefix, scan it at this revision, and watch it from the next one.
func (kv *KV) Revision(ctx context.Context, key string) (uint64, error) {
	request := &kvv1.RangeRequest{Key: []byte(cmp.Or(key, "\x00")), KeysOnly: true}
	found, err := call[*kvv1.RangeResponse](ctx, kv.c, request)
	return found.GetRevision(), err
}

// Scan yields all keys with a prefix in order, as they were at one revision: this one, or for 0 the newest.
// It reads page by page, and fails with [ReasonCompacted] if that revision is no longer kept.
func (kv *KV) Scan(ctx context.Context, prefix string, revision uint64) iter.Seq2[Entry, error] {
	return sequence(ctx, func(yield func(Entry) bool) error {
		request := &kvv1.RangeRequest{Revision: revision}
		request.Key, request.RangeEnd = prefixRange(prefix)
		for {
			page, err := call[*kvv1.RangeResponse](ctx, kv.c, request)
			if err != nil {
				return err
			}
			for _, found := range page.Kvs {
				if !yield(entryOf(found)) {
					return nil
				}
			}
			if !page.More {
				return nil
			}
			request.Key, request.Revision = page.NextKey, cmp.Or(request.Revision, page.Revision)
		}
	})
}

// Put writes a value of at most 1.5 MiB, and returns the revision of the write.
// It takes [RequireLock], and either [TTL] or [InSession] and [RequestID].
//
// A later put replaces the key's TTL or session, or removes it. A failover can delay the expiry.
// With a TTL, an unknown outcome has no request id, but the key is never written without its TTL.
func (kv *KV) Put(ctx context.Context, key string, value []byte, options ...PutOption) (uint64, error) {
	o := writeOptionsOf(options)
	if o.err != nil {
		return 0, o.err
	}
	request := &kvv1.PutRequest{Key: []byte(key), Value: value, SessionId: o.sessionID, RequireLock: o.lock, RequestId: o.requestID}
	if o.ttl != nil {
		return kv.putWithTTL(ctx, request, o.ttl)
	}
	done, err := call[*kvv1.PutResponse](ctx, kv.c, request)
	return done.GetRevision(), err
}

// Delete deletes a key, and reports whether it existed. It takes [RequireLock] and [RequestID].
func (kv *KV) Delete(ctx context.Context, key string, options ...WriteOption) (bool, error) {
	deleted, err := kv.delete(ctx, []byte(key), nil, options)
	return deleted > 0, err
}

// DeletePrefix atomically deletes all keys with a prefix, which must not be empty, and returns their number.
// If they exceed `quorate kv limits`, it fails with [ReasonTooLarge]. It takes the options of [KV.Delete].
func (kv *KV) DeletePrefix(ctx context.Context, prefix string, options ...WriteOption) (uint64, error) {
	if prefix == "" {
		return 0, invalid("an empty prefix would delete all keys; to do that, send a DeleteRangeRequest with Call")
	}
	key, end := prefixRange(prefix)
	return kv.delete(ctx, key, end, options)
}

func (kv *KV) delete(ctx context.Context, key, end []byte, options []WriteOption) (uint64, error) {
	o := writeOptionsOf(options)
	if o.err != nil {
		return 0, o.err
	}
	request := &kvv1.DeleteRangeRequest{Key: key, RangeEnd: end, RequireLock: o.lock, RequestId: o.requestID}
	done, err := call[*kvv1.DeleteRangeResponse](ctx, kv.c, request)
	return done.GetDeleted(), err
}

// Change is a change of a key. A deletion has only the Key and the Revision.
type Change struct {
	Entry
	Deleted bool
	// Previous is the replaced version, if there is one and the watch has [WithPrevious].
	Previous *Entry
}

// WatchOption adjusts [KV.Watch] and [KV.WatchPrefix].
type WatchOption func(*kvv1.WatchRequest)

// FromRevision begins a watch with the changes of this revision.
func FromRevision(revision uint64) WatchOption {
	return func(r *kvv1.WatchRequest) { r.StartRevision = revision }
}

// WithPrevious adds the replaced version to each change.
func WithPrevious() WatchOption { return func(r *kvv1.WatchRequest) { r.PrevKv = true } }

// Watch yields each change of a key after the loop has begun, or [FromRevision]. It resumes after
// interruptions, and neither repeats nor omits a change. It fails with [ReasonCompacted] if changes
// that it has not delivered are no longer kept.
func (kv *KV) Watch(ctx context.Context, key string, options ...WatchOption) iter.Seq2[Change, error] {
	return kv.watch(ctx, []byte(key), nil, options)
}

// WatchPrefix is like [KV.Watch] for all keys with a prefix.
func (kv *KV) WatchPrefix(ctx context.Context, prefix string, options ...WatchOption) iter.Seq2[Change, error] {
	key, end := prefixRange(prefix)
	return kv.watch(ctx, key, end, options)
}

func (kv *KV) watch(ctx context.Context, key, end []byte, options []WatchOption) iter.Seq2[Change, error] {
	return sequence(ctx, func(yield func(Change) bool) error {
		request := &kvv1.WatchRequest{Key: key, RangeEnd: end}
		for _, option := range options {
			option(request)
		}
		if request.StartRevision == 0 {
			// A stream that breaks before its first response must resume at a known revision too.
			revision, err := kv.Revision(ctx, string(key))
			if err != nil {
				return err
			}
			request.StartRevision = revision + 1
		}
		// A stream resumes at whole revisions, so it repeats the delivered parts of a large one.
		delivered, repeated := 0, 0
		for r, err := range stream[*kvv1.WatchResponse](ctx, kv.c, request, streamOptions{}) {
			if err != nil {
				return err
			}
			if r.first {
				repeated = delivered
			}
			skipped := min(repeated, len(r.msg.Events))
			repeated -= skipped
			if r.msg.Revision >= request.StartRevision {
				request.StartRevision, delivered, repeated = r.msg.Revision+1, 0, 0
			}
			if r.msg.Fragment {
				delivered += len(r.msg.Events) - skipped
			}
			for _, event := range r.msg.Events[skipped:] {
				if !yield(changeOf(event)) {
					return nil
				}
			}
		}
		return nil
	})
}

func changeOf(event *kvv1.KvEvent) Change {
	change := Change{Entry: entryOf(event.Kv), Deleted: event.Kind == kvv1.KvEvent_KIND_DELETE}
	if event.PrevKv != nil {
		previous := entryOf(event.PrevKv)
		change.Previous = &previous
	}
	return change
}
