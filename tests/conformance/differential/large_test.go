package differential

// Requests at one, ten and a hundred times the sizes in compareLarge. Their outcomes are too large to compare as texts.

import (
	"bytes"
	"fmt"
	"slices"
	"sync"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

const lease = 1

var (
	from, until = []byte("large/"), []byte("large0")
	everything  = &pb.RangeRequest{Key: from, RangeEnd: until}
	allExist    = &pb.Compare{Key: from, RangeEnd: until, Result: pb.Compare_GREATER, TargetUnion: &pb.Compare_Version{}}
	otherPut    = putOp(&pb.PutRequest{Key: []byte("other")})
)

func (p *pair) compareLarge(scale int) {
	p.same("grant", call{grant, &pb.LeaseGrantRequest{ID: lease, TTL: 3600}})
	if scale == 100 {
		// Some of these writes exceed the defaults of 1,048,576 keys and 256 MiB.
		_, err := p.cluster.Quorate("kv", "limits", "--keys", "4000000", "--bytes", "2GiB")
		require.NoError(p.t, err)
	}
	p.compareShapes(scale)
	p.compareLongKey(8192*scale + 1)
	// A range has 64 MiB, so etcd's 2 GiB end it at ten times. A transaction reads 4 MiB, and returns 2 MiB.
	p.compareLargeValues(64*scale/10 + 1)
	// A deletion and a lease have 10,000 keys with 4 MiB, and a transaction reads twice as many keys.
	p.compareManyKeys(10_000*scale+1, 0)
	if scale < 100 {
		p.compareManyKeys(512*scale+1, 8180)
	} else {
		p.compareLeases(400_001)
	}
}

// compareShapes exceeds 16 levels and 1,024 operations, and the gateway's 64 levels and 20,000 elements.
func (p *pair) compareShapes(scale int) {
	width := map[int]int{1: 6, 10: 11, 100: 18}[scale]
	wide := getOp(&pb.RangeRequest{Key: []byte("a")})
	for range 4 {
		wide = txnOp(&pb.TxnRequest{Success: slices.Repeat([]*pb.RequestOp{wide}, width)})
	}
	// etcd counts each level as an operation.
	deep := otherPut
	for range min(16*scale+1, 128) {
		deep = txnOp(&pb.TxnRequest{Success: []*pb.RequestOp{deep}})
	}
	writing := &pb.TxnRequest{Success: []*pb.RequestOp{wide, otherPut}}
	for what, r := range map[string]*pb.TxnRequest{"wide": wide.GetRequestTxn(), "wide write": writing, "deep": deep.GetRequestTxn()} {
		p.same(what, call{txn, r})
		p.sameOverJSON(what, call{txn, r})
	}
}

func (p *pair) compareLongKey(length int) {
	key := append(slices.Clone(from), bytes.Repeat([]byte("k"), length-len(from))...)
	finish := p.watchLarge("long key", &pb.WatchCreateRequest{Key: key, PrevKv: true})
	p.same("long key", call{put, &pb.PutRequest{Key: key, Value: []byte("1"), Lease: lease}})
	p.same("long key", call{put, &pb.PutRequest{Key: key, IgnoreValue: true, PrevKv: true}})
	p.same("long key", call{get, &pb.RangeRequest{Key: key}})
	p.same("long key in a range", call{get, everything})
	p.same("long key", call{deleteRange, &pb.DeleteRangeRequest{Key: key, PrevKv: true}})
	finish()
}

func (p *pair) compareLargeValues(count int) {
	var gets, kept []*pb.RequestOp
	for number := range count {
		key := fmt.Appendf(nil, "%s%03d", from, number)
		p.same("value", call{put, &pb.PutRequest{Key: key, Value: bytes.Repeat([]byte{byte(number * 7), byte(number >> 8)}, 1<<19)}})
		if number < 128 {
			gets = append(gets, getOp(&pb.RangeRequest{Key: key}))
			kept = append(kept, putOp(&pb.PutRequest{Key: key, IgnoreValue: true, PrevKv: true}))
		}
	}
	p.same("values", call{get, everything})
	p.same("values", call{rangeStream, everything})
	p.same("sorted values", call{get, &pb.RangeRequest{Key: from, RangeEnd: until, SortTarget: pb.RangeRequest_VALUE, SortOrder: pb.RangeRequest_DESCEND}})
	if count < 100 {
		p.sameOverJSON("values", call{get, everything})
		var readers sync.WaitGroup
		answers := make([]outcome, 8)
		for i := range answers {
			readers.Go(func() { answers[i] = p.quorate.overGRPC(call{get, everything}) })
		}
		readers.Wait()
		etcd := p.etcd.overGRPC(call{get, everything})
		for _, quorate := range answers {
			p.judge("values at once", call{get, everything}, etcd, quorate)
		}
	}
	compare := []*pb.Compare{{Key: from, RangeEnd: until, Result: pb.Compare_NOT_EQUAL, Target: pb.Compare_VALUE, TargetUnion: &pb.Compare_Value{}}}
	p.same("read values", call{txn, &pb.TxnRequest{Compare: compare, Success: gets}})
	p.same("read values and write", call{txn, &pb.TxnRequest{Compare: compare, Success: []*pb.RequestOp{otherPut, getOp(everything)}}})
	p.same("keep values", call{txn, &pb.TxnRequest{Success: kept}})
	finish := p.watchLarge("deleted values", &pb.WatchCreateRequest{Key: from, RangeEnd: until, PrevKv: true})
	p.same("values", call{deleteRange, &pb.DeleteRangeRequest{Key: from, RangeEnd: until, PrevKv: true}})
	finish()
}

func (p *pair) compareManyKeys(count, padding int) {
	what := fmt.Sprint("keys with a padding of ", padding)
	fill := func() {
		var puts []*pb.RequestOp
		for number := range count {
			key := fmt.Appendf(nil, "%s%07d%s", from, number, bytes.Repeat([]byte("k"), padding))
			puts = append(puts, putOp(&pb.PutRequest{Key: key, Lease: lease}))
		}
		for puts := range slices.Chunk(puts, min(960, (1<<20)/(1+padding))) {
			r := &pb.TxnRequest{}
			for puts := range slices.Chunk(puts, 64) {
				r.Success = append(r.Success, txnOp(&pb.TxnRequest{Success: puts}))
			}
			p.same("fill", call{txn, r})
		}
	}
	fill()
	p.same(what, call{get, everything})
	p.same(what, call{timeToLive, &pb.LeaseTimeToLiveRequest{ID: lease, Keys: true}})
	first, counted := &pb.RangeRequest{Key: from, RangeEnd: until, Limit: 1}, &pb.RangeRequest{Key: from, RangeEnd: until, CountOnly: true}
	reads := []*pb.RequestOp{getOp(first), getOp(counted)}
	p.same("read "+what, call{txn, &pb.TxnRequest{Compare: []*pb.Compare{allExist}, Success: reads}})
	p.same("write and read "+what, call{txn, &pb.TxnRequest{Compare: []*pb.Compare{allExist}, Success: append(reads, otherPut)}})

	finish := p.watchLarge("deleted "+what, &pb.WatchCreateRequest{Key: from, RangeEnd: until})
	p.same(what, call{deleteRange, &pb.DeleteRangeRequest{Key: from, RangeEnd: until, PrevKv: true}})
	p.same("deleted "+what, call{get, everything})
	finish()

	fill()
	finish = p.watchLarge("revoked "+what, &pb.WatchCreateRequest{Key: from, RangeEnd: until, PrevKv: true})
	p.same(what, call{revoke, &pb.LeaseRevokeRequest{ID: lease}})
	p.same("revoked "+what, call{get, everything})
	finish()
	p.same("grant", call{grant, &pb.LeaseGrantRequest{ID: lease, TTL: 3600}})
}

func (p *pair) compareLeases(count int) {
	for _, s := range []server{p.etcd, p.quorate} {
		var grants errgroup.Group
		grants.SetLimit(256)
		for id := range int64(count) {
			grants.Go(func() error {
				_, err := pb.NewLeaseClient(s.connection).LeaseGrant(p.t.Context(), &pb.LeaseGrantRequest{ID: lease + 1 + id, TTL: 3600})
				return err
			})
		}
		require.NoError(p.t, grants.Wait())
	}
	p.same("many", call{leases, &pb.LeaseLeasesRequest{}})
}

func (p *pair) watchLarge(what string, create *pb.WatchCreateRequest) (finish func()) {
	etcd, quorate := p.etcd.watch(create), p.quorate.watch(create)
	return func() {
		got := quorate()
		p.judge(what, call{watch, create}, etcd(), got)
	}
}

func (p *pair) same(what string, c call) {
	p.judge(what, c, p.etcd.overGRPC(c), p.quorate.overGRPC(c))
}

func (p *pair) sameOverJSON(what string, c call) {
	p.judge(what+" over JSON", c, p.etcd.overJSON(c), p.quorate.overJSON(c))
}

// judge requires that both have succeeded with the same responses. After a write that differs, all would.
func (p *pair) judge(what string, c call, etcd, quorate outcome) {
	summary := func(o outcome) string {
		var sizes []int
		for _, response := range o.responses {
			for _, r := range rules {
				if r.erases != nil {
					r.erases(c.request, response)
				}
			}
			sizes = append(sizes, proto.Size(response))
		}
		return fmt.Sprintf("%v %.300s %.100s, responses of %v bytes", o.code, o.text, o.form, sizes)
	}
	expected, got := summary(etcd), summary(quorate)
	// etcd gives up on a write after 7 s, and still applies it. The later reads compare its effect.
	if c.writes && quorate.code == codes.OK && etcd.text == "etcdserver: request timed out" {
		p.t.Logf("%s, %s: etcd has timed out; Quorate: %s", c.name, what, got)
		return
	}
	if etcd.code != codes.OK || expected != got || !slices.EqualFunc(etcd.responses, quorate.responses, proto.Equal) {
		p.t.Errorf("%s, %s:\netcd: %s\nQuorate: %s", c.name, what, expected, got)
		if c.writes && etcd.code != quorate.code {
			p.t.FailNow()
		}
	}
}
