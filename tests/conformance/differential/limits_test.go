package differential

// Requests that the random ones do not reach: those at limits, and those after which the two stores differ.

import (
	"bytes"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
)

func (p *pair) compareLimits() {
	a, all := []byte("a"), []byte{0}
	repeated := func(size int) []byte { return bytes.Repeat(a, size) }
	nested := func(depth int) *pb.TxnRequest {
		r := &pb.TxnRequest{}
		for range depth - 1 {
			r = &pb.TxnRequest{Success: []*pb.RequestOp{txnOp(r)}}
		}
		return r
	}
	p.compare(call{compact, &pb.CompactionRequest{}})
	p.compare(call{txn, &pb.TxnRequest{Success: []*pb.RequestOp{getOp(&pb.RangeRequest{Key: a, Revision: -2})}}})
	p.compare(call{txn, nested(16)})
	p.compare(call{put, &pb.PutRequest{Key: repeated(8192)}})
	p.compare(call{put, &pb.PutRequest{Key: a, Value: repeated(1536 << 10)}})
	p.compare(call{put, &pb.PutRequest{Key: a, Value: repeated(1535 << 10)}})

	p.compare(call{grant, &pb.LeaseGrantRequest{ID: 1, TTL: 3600}})
	for batch := range 100 {
		r := &pb.TxnRequest{}
		for number := range 100 {
			r.Success = append(r.Success, putOp(&pb.PutRequest{Key: fmt.Append(nil, "b", number*100+batch), Value: repeated(400), Lease: 1}))
		}
		p.compare(call{txn, r})
	}
	// More than one page of the native API, by keys and by bytes.
	for _, limit := range []int64{0, 10, 10_001} {
		p.compare(call{get, &pb.RangeRequest{Key: all, RangeEnd: all, Limit: limit}})
		p.compare(call{get, &pb.RangeRequest{Key: all, RangeEnd: all, Limit: limit, SortOrder: pb.RangeRequest_DESCEND}})
		p.compare(call{rangeStream, &pb.RangeRequest{Key: all, RangeEnd: all, Limit: limit}})
	}
	p.compare(call{txn, &pb.TxnRequest{Success: slices.Repeat([]*pb.RequestOp{getOp(&pb.RangeRequest{Key: a})}, 2)}})
	p.compare(call{timeToLive, &pb.LeaseTimeToLiveRequest{ID: 1, Keys: true}})

	p.exceed(writeLimit, codes.ResourceExhausted, call{put, &pb.PutRequest{Key: a, Value: repeated(3 << 20)}})
	// Together they visit more keys than a write may by default.
	each := slices.Repeat([]*pb.Compare{{Key: all, RangeEnd: all, Result: pb.Compare_GREATER, TargetUnion: &pb.Compare_Version{}}}, 128)
	p.exceed(txnLimit, codes.OK, call{txn, &pb.TxnRequest{Compare: each, Failure: []*pb.RequestOp{putOp(&pb.PutRequest{Key: a})}}})
	p.compare(call{txn, nested(129)})
	p.compare(call{put, &pb.PutRequest{Key: []byte("c"), Lease: 1}})
	p.compare(call{deleteRange, &pb.DeleteRangeRequest{Key: all, RangeEnd: all}})
}

// exceed sends a request that Quorate must refuse, and that etcd answers with this code.
func (p *pair) exceed(limit string, code codes.Code, c call) {
	etcd, quorate := p.etcd.overGRPC(c), p.quorate.overGRPC(c)
	if etcd.code == code && quorate.code == codes.InvalidArgument && quorate.text == "etcdserver: request is too large" {
		p.tolerated[limit]++
	} else {
		p.mismatch("limit "+limit, c, etcd, quorate)
	}
}
