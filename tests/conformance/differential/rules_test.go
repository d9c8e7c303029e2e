package differential

// The differences that the test tolerates. Each name is the first cell of a row in the section "Differences"
// of docs/reference/etcd.md.

import (
	"cmp"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// A rule has one of the three functions, or none if a case of limits_test.go applies it.
type rule struct {
	name string
	// refuses recognizes a refusal of Quorate alone. etcd does not get that request, so both keep the same keys.
	refuses func(c call, quorate outcome) bool
	// allows recognizes a pair of outcomes.
	allows func(c call, etcd, quorate outcome) bool
	// erases removes what may differ from a response of either server.
	erases func(request, response proto.Message)
}

const (
	writeLimit = "Write"
	txnLimit   = "Transaction"
)

var rules = []rule{
	{name: writeLimit}, {name: txnLimit},
	{name: "Range with `keys_only`", erases: eachRange(func(request *pb.RangeRequest, response *pb.RangeResponse) {
		if request.KeysOnly && request.SortTarget != pb.RangeRequest_VALUE {
			for _, kv := range response.Kvs {
				kv.Lease = 0
			}
		}
	})},
	{name: "Range with `limit` and a sort target, but no sort order", erases: eachRange(func(request *pb.RangeRequest, response *pb.RangeResponse) {
		filters := request.MinModRevision | request.MaxModRevision | request.MinCreateRevision | request.MaxCreateRevision
		if hasNoOrder(request) && filters == 0 && request.Limit > 0 && response.Count-1 > request.Limit {
			for _, kv := range response.Kvs {
				kv.Reset()
			}
		}
	})},
	{name: "`RangeStream` with a sort target, but no sort order", allows: func(c call, etcd, quorate outcome) bool {
		return c.method == rangeStream && hasNoOrder(c.request.(*pb.RangeRequest)) && etcd.code == codes.OK && quorate.code == codes.OK
	}},
	{name: "Put and deletion of one key in a transaction", refuses: func(c call, quorate outcome) bool {
		return c.method == txn && quorate.text == "etcdserver: duplicate key given in txn request" && hidesOverlap(c.request.(*pb.TxnRequest))
	}},
	{name: "Negative revision in a transaction", allows: func(c call, etcd, quorate outcome) bool {
		return c.method == txn && isCompacted(etcd) && quorate.code == codes.OK &&
			slices.ContainsFunc(leaves(txnOp(c.request.(*pb.TxnRequest))), func(op *pb.RequestOp) bool { return op.GetRequestRange().GetRevision() < 0 })
	}},
	{name: "First compaction at revision 0", allows: func(c call, etcd, quorate outcome) bool {
		return c.method == compact && c.request.(*pb.CompactionRequest).Revision == 0 && etcd.code == codes.OK && isCompacted(quorate)
	}},
	{name: "Order of the list of leases", erases: func(_, response proto.Message) {
		if list, ok := response.(*pb.LeaseLeasesResponse); ok {
			slices.SortFunc(list.Leases, func(a, b *pb.LeaseStatus) int { return cmp.Compare(a.ID, b.ID) })
		}
	}},
}

func isCompacted(o outcome) bool {
	return o.code == codes.OutOfRange && strings.HasSuffix(o.text, "has been compacted")
}

func hasNoOrder(request *pb.RangeRequest) bool {
	return request.SortOrder == pb.RangeRequest_NONE && request.SortTarget != pb.RangeRequest_KEY
}

// eachRange applies a function to a range, or to each one that a transaction has executed.
func eachRange(apply func(*pb.RangeRequest, *pb.RangeResponse)) (walk func(request, response proto.Message)) {
	walk = func(request, response proto.Message) {
		switch response := response.(type) {
		case *pb.RangeResponse:
			if request := request.(*pb.RangeRequest); request != nil && response != nil {
				apply(request, response)
			}
		case *pb.TxnResponse:
			ops := request.(*pb.TxnRequest).GetFailure()
			if response.GetSucceeded() {
				ops = request.(*pb.TxnRequest).GetSuccess()
			}
			for i := range min(len(ops), len(response.GetResponses())) {
				walk(ops[i].GetRequestRange(), response.Responses[i].GetResponseRange())
				walk(ops[i].GetRequestTxn(), response.Responses[i].GetResponseTxn())
			}
		}
	}
	return walk
}

// leaves returns the operations of all branches and levels.
func leaves(op *pb.RequestOp) (all []*pb.RequestOp) {
	nested := op.GetRequestTxn()
	if nested == nil {
		return []*pb.RequestOp{op}
	}
	for _, op := range slices.Concat(nested.Success, nested.Failure) {
		all = append(all, leaves(op)...)
	}
	return all
}

// hidesOverlap reports whether a put lies in a deletion that etcd's check misses: one without an end, or one in a nested
// transaction after that of the put.
func hidesOverlap(request *pb.TxnRequest) bool {
	for _, ops := range [][]*pb.RequestOp{request.GetSuccess(), request.GetFailure()} {
		for i, putting := range ops {
			if hidesOverlap(putting.GetRequestTxn()) {
				return true
			}
			for j, deleting := range ops {
				later := i < j && putting.GetRequestTxn() != nil && deleting.GetRequestTxn() != nil
				if i != j && overlaps(putting, deleting, later) {
					return true
				}
			}
		}
	}
	return false
}

func overlaps(putting, deleting *pb.RequestOp, alsoWithEnd bool) bool {
	for _, p := range leaves(putting) {
		for _, d := range leaves(deleting) {
			key := string(p.GetRequestPut().GetKey())
			from, end := string(d.GetRequestDeleteRange().GetKey()), string(d.GetRequestDeleteRange().GetRangeEnd())
			if from != "" && key >= from && (end == "\x00" || alsoWithEnd && (key < end || end == "" && key == from)) {
				return true
			}
		}
	}
	return false
}
