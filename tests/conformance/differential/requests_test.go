package differential

// Draws requests, valid and invalid. They depend only on the seed and on etcd's responses.

import (
	"math"
	"math/rand/v2"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// etcd's sort keeps equal elements in order only up to 12 of them, so more keys would leave the order undefined.
var keys = []string{"\x00", "a", "a\x00", "a/", "a/1", "a/2", "a0", "b", "b\xff", "c", "\xff", "\xff\xff"}

type generator struct {
	*rand.Rand
	revision, compacted int64
}

func oneOf[T any](g *generator, choices ...T) T { return choices[g.IntN(len(choices))] }

func (g *generator) percent(chance float64) bool { return g.Float64()*100 < chance }

// sometimes returns the value with this chance, and else the field's default.
func sometimes[T any](g *generator, chance float64, value T) (zero T) {
	if g.percent(chance) {
		return value
	}
	return zero
}

// enum returns one of count values, or rarely an unknown one.
func (g *generator) enum(count int32) int32 { return g.Int32N(count) + sometimes(g, 1, count) }

func (g *generator) key() []byte { return sometimes(g, 99.5, []byte(oneOf(g, keys...))) }

// span returns a key, or with this chance a range, which may be open, empty or inverted.
func (g *generator) span(chance float64) (key, end []byte) {
	if !g.percent(chance) {
		return g.key(), nil
	}
	key, end = g.key(), []byte(oneOf(g, keys...))
	if string(key) > string(end) && g.percent(90) {
		key, end = end, key
	}
	if g.percent(25) {
		return oneOf(g, key, []byte{0}), []byte{0}
	}
	return key, end
}

func (g *generator) value() []byte {
	return []byte(oneOf(g, "", "\x00", "1", "10", "2", "x", "\xff\xfe"))
}

func (g *generator) lease() int64 { return oneOf[int64](g, 1, 2, 3, -7, math.MaxInt64, math.MinInt64) }

// someRevision prefers the recent revisions and both ends of the history. It is positive.
func (g *generator) someRevision() int64 {
	kept := g.compacted + g.Int64N(g.revision-g.compacted+1)
	return max(1, oneOf(g, kept, kept, g.revision-g.Int64N(20), g.revision+1-g.Int64N(3), g.compacted+1-g.Int64N(3)))
}

// number returns a revision to compare with, or rarely an extreme.
func (g *generator) number() int64 {
	if g.percent(5) {
		return oneOf[int64](g, -1, math.MinInt64, math.MaxInt64)
	}
	return g.someRevision()
}

func (g *generator) get() *pb.RangeRequest {
	r := &pb.RangeRequest{
		Limit: sometimes(g, 40, oneOf[int64](g, 1, 2, 3, 5, 11, -1, math.MaxInt64)), Revision: sometimes(g, 25, g.number()),
		Serializable: g.percent(20), KeysOnly: g.percent(15), CountOnly: g.percent(10),
	}
	r.Key, r.RangeEnd = g.span(70)
	if g.percent(35) {
		r.SortOrder, r.SortTarget = pb.RangeRequest_SortOrder(g.enum(3)), pb.RangeRequest_SortTarget(g.enum(5))
	}
	for _, filter := range []*int64{&r.MinModRevision, &r.MaxModRevision, &r.MinCreateRevision, &r.MaxCreateRevision} {
		*filter = sometimes(g, 6, g.number())
	}
	return r
}

func (g *generator) put() *pb.PutRequest {
	r := &pb.PutRequest{Key: g.key(), PrevKv: g.percent(30), IgnoreValue: g.percent(5), IgnoreLease: g.percent(5)}
	if !r.IgnoreValue || g.percent(10) {
		r.Value = g.value()
	}
	if !r.IgnoreLease || g.percent(30) {
		r.Lease = sometimes(g, 25, g.lease())
	}
	return r
}

func (g *generator) deletion() *pb.DeleteRangeRequest {
	key, end := g.span(20)
	return &pb.DeleteRangeRequest{Key: key, RangeEnd: end, PrevKv: g.percent(50)}
}

func (g *generator) compare() *pb.Compare {
	c := oneOf(g,
		&pb.Compare{Target: pb.Compare_VERSION, TargetUnion: &pb.Compare_Version{Version: g.Int64N(6) - 1}},
		&pb.Compare{Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{CreateRevision: sometimes(g, 70, g.number())}},
		&pb.Compare{Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: sometimes(g, 70, g.number())}},
		&pb.Compare{Target: pb.Compare_VALUE, TargetUnion: &pb.Compare_Value{Value: g.value()}},
		&pb.Compare{Target: pb.Compare_LEASE, TargetUnion: &pb.Compare_Lease{Lease: sometimes(g, 60, g.lease())}})
	c.Key, c.RangeEnd = g.span(20)
	c.Result = pb.Compare_CompareResult(g.enum(4))
	if g.percent(3) {
		c.Target = pb.Compare_CompareTarget(g.Int32N(6))
	}
	return c
}

func (g *generator) txn(depth int) *pb.TxnRequest {
	r := &pb.TxnRequest{}
	for range oneOf(g, 0, 1, 1, 1, 2, 3) {
		r.Compare = append(r.Compare, g.compare())
	}
	for _, list := range []*[]*pb.RequestOp{&r.Success, &r.Failure} {
		for range g.IntN(4) {
			*list = append(*list, g.operation(depth))
		}
	}
	// The limit of operations lies within these, and a nested transaction has a lower one.
	if g.percent(0.5) {
		for range 122 + g.IntN(8) {
			r.Failure = append(r.Failure, getOp(&pb.RangeRequest{Key: []byte("a")}))
		}
	}
	return r
}

func (g *generator) operation(depth int) *pb.RequestOp {
	switch roll := g.IntN(300); {
	case roll == 0:
		return &pb.RequestOp{}
	case roll < 45 && depth < 3:
		return txnOp(g.txn(depth + 1))
	case roll < 75:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: g.deletion()}}
	case roll < 190:
		return putOp(g.put())
	}
	r := g.get()
	// A negative revision is a difference, after which the two stores would have other keys. It has its own case.
	r.Revision = max(r.Revision, 0)
	return getOp(r)
}

func getOp(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

func putOp(r *pb.PutRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
}

func txnOp(r *pb.TxnRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}}
}

func (g *generator) compaction() *pb.CompactionRequest {
	return &pb.CompactionRequest{Revision: sometimes(g, 98, g.number()), Physical: g.percent(20)}
}

// futureRevisions is how far ahead a watch may start.
const futureRevisions = 3

func (g *generator) watch() *pb.WatchCreateRequest {
	r := &pb.WatchCreateRequest{
		StartRevision: oneOf(g, 0, g.someRevision(), g.someRevision(), g.revision+1+g.Int64N(futureRevisions), sometimes[int64](g, 10, -1)),
		PrevKv:        g.percent(50), Fragment: g.percent(20), WatchId: sometimes(g, 30, g.Int64N(1000)),
	}
	r.Key, r.RangeEnd = g.span(70)
	for range sometimes(g, 30, 1+g.IntN(2)) {
		r.Filters = append(r.Filters, pb.WatchCreateRequest_FilterType(g.enum(2)))
	}
	return r
}

// calls returns the next request, or two that belong together.
func (g *generator) calls() []call {
	lease := sometimes(g, 98, g.lease())
	switch roll := g.IntN(1000); {
	case roll < 3:
		return []call{{compact, g.compaction()}}
	case roll < 8:
		// No lease may expire, because the stores would do that at different times.
		id := g.lease()
		return []call{{grant, &pb.LeaseGrantRequest{ID: id, TTL: g.Int64N(5) - 1}}, {revoke, &pb.LeaseRevokeRequest{ID: id}}}
	case roll < 40:
		return []call{{grant, &pb.LeaseGrantRequest{ID: g.lease(), TTL: oneOf[int64](g, 3600, 100_000, 9e9, 9e9+1)}}}
	case roll < 48:
		return []call{{revoke, &pb.LeaseRevokeRequest{ID: lease}}}
	case roll < 60:
		return []call{{keepAlive, &pb.LeaseKeepAliveRequest{ID: lease}}}
	case roll < 80:
		return []call{{timeToLive, &pb.LeaseTimeToLiveRequest{ID: lease, Keys: g.percent(70)}}}
	case roll < 85:
		return []call{{leases, &pb.LeaseLeasesRequest{}}}
	case roll < 135:
		return []call{{deleteRange, g.deletion()}}
	case roll < 205:
		return []call{{rangeStream, g.get()}}
	case roll < 450:
		return []call{{get, g.get()}}
	case roll < 700:
		return []call{{put, g.put()}}
	}
	return []call{{txn, g.txn(0)}}
}
