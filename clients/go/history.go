// Remembers from which cluster a client has its versions and positions.
//
// A restored cluster has a new id, and assigns the lost numbers again. Each request with such a number names
// the clusters that the number may come from, and the node refuses it unless it is older than the backup.
// A number comes from a later cluster only if a response of that cluster has shown it. The rules are those
// of the Rust client (crates/libs/client/src/client/history.rs).

package quorate

import (
	"hash/maphash"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	configv1 "quorate.example/client/pb/config/v1"
	eventv1 "quorate.example/client/pb/event/v1"
	groupv1 "quorate.example/client/pb/group/v1"
	kvv1 "quorate.example/client/pb/kv/v1"
	sqlv1 "quorate.example/client/pb/sql/v1"
	transactionv1 "quorate.example/client/pb/transaction/v1"
)

const (
	// At least so many of the last streams, keys and documents are remembered, and at most twice as many.
	countersMin = 50_000
	clustersMax = 8
	// It stands for clusters whose ids are lost or malformed. No node shares a number with it.
	unknownCluster = "unknown"
)

// counter is what a number counts, and whose counter it is.
type counter struct{ kind, name string }

var (
	positionCounter = counter{kind: "position"}
	noticeCounter   = counter{kind: "notice"}
	erasureCounter  = counter{kind: "erasure"}
	counterSeed     = maphash.MakeSeed()
)

func eventCounter(stream string) counter {
	if stream == "" {
		return positionCounter
	}
	return counter{"stream", stream}
}

// usage is the role of a number in a request, or how a response has shown it.
type usage int

const (
	asCursor    usage = iota // A reader continues after it.
	asCondition              // It must still be the last number.
	asChoice                 // It selects something.
	asRead
	asListed
	asWritten
	asMentioned
)

type number struct {
	counter counter
	value   uint64
	usage   usage
}

type numbers []number

func (ns *numbers) add(c counter, value uint64, u usage) {
	if value > 0 {
		*ns = append(*ns, number{c, value, u})
	}
}

func predecessor(value uint64) uint64 { return max(value, 1) - 1 }

// keptNumbers returns the numbers of a request that a restored cluster assigns again.
func keptNumbers(request proto.Message) (ns numbers) {
	switch r := request.(type) {
	case *kvv1.TxnRequest:
		for _, compare := range r.GetCompare() {
			version := compare.GetVersion()
			if compare.GetOperator() == kvv1.Compare_OPERATOR_LESS {
				version = predecessor(version)
			}
			if len(compare.GetRangeEnd()) == 0 {
				ns.add(counter{"key", string(compare.GetKey())}, version, asCondition)
			}
		}
		for _, op := range slices.Concat(r.GetSuccess(), r.GetFailure()) {
			ns = append(ns, keptNumbers(op.GetTxn())...)
		}
	case *transactionv1.WriteRequest:
		return append(keptNumbers(r.GetKeys()), keptNumbers(r.GetEvents())...)
	case *transactionv1.CommitRequest:
		return append(keptNumbers(r.GetKeys()), keptNumbers(r.GetEvents())...)
	case *eventv1.AppendRequest:
		ns.add(counter{"stream", r.GetStream()}, r.GetExpectedVersion(), asCondition)
		for _, check := range r.GetChecks() {
			ns.add(counter{"stream", check.GetStream()}, check.GetExpectedVersion(), asCondition)
		}
		ns.add(positionCounter, r.GetCondition().GetAfter(), asCondition)
	case *eventv1.ReadRequest:
		if r.GetBackwards() {
			ns.add(eventCounter(r.GetStream()), r.GetFrom(), asChoice)
		} else {
			ns.add(eventCounter(r.GetStream()), predecessor(r.GetFrom()), asCursor)
		}
		ns.add(positionCounter, r.GetLastPosition(), asChoice)
	case *eventv1.SubscribeRequest:
		// Every other cluster refuses a subscription that names its own.
		if r.GetClusterId() == "" {
			ns.add(eventCounter(r.GetStream()), predecessor(r.GetFrom()), asCursor)
			ns.add(positionCounter, r.GetLastPosition(), asChoice)
			ns.add(noticeCounter, predecessor(r.GetFromDeletion()), asCursor)
		}
	case *eventv1.TrimStreamRequest:
		ns.add(counter{"stream", r.GetStream()}, predecessor(r.GetBeforeVersion()), asChoice)
		ns.add(positionCounter, predecessor(r.GetBeforePosition()), asChoice)
	case *eventv1.DeleteStreamRequest:
		ns.add(counter{"stream", r.GetStream()}, r.GetExpectedVersion(), asCondition)
	case *eventv1.RedactEventRequest:
		ns.add(counter{"stream", r.GetStream()}, r.GetVersion(), asChoice)
	case *eventv1.DescribeErasureRequest:
		ns.add(erasureCounter, r.GetErasureId(), asChoice)
	case *sqlv1.ExecuteRequest:
		ns.add(positionCounter, r.GetMinPosition(), asChoice)
	case *sqlv1.GetRowsRequest:
		ns.add(positionCounter, r.GetMinPosition(), asChoice)
	case *groupv1.CreateRequest:
		ns.add(eventCounter(r.GetGroup().GetStream()), predecessor(r.GetFrom()), asChoice)
	case *groupv1.SeekRequest:
		ns.add(counter{"group", r.GetGroup()}, predecessor(r.GetFrom()), asChoice)
	case *groupv1.ListParkedRequest:
		ns.add(positionCounter, r.GetAfter(), asChoice)
	case *groupv1.SettleParkedRequest:
		if len(r.GetPositions()) > 0 {
			ns.add(positionCounter, slices.Max(r.GetPositions()), asChoice)
		}
	case *configv1.PublishRequest:
		ns.add(counter{"document", r.GetName()}, r.GetExpectedVersion(), asCondition)
	case *configv1.RollbackRequest:
		ns.add(counter{"document", r.GetName()}, r.GetVersion(), asChoice)
		ns.add(counter{"document", r.GetName()}, r.GetExpectedVersion(), asCondition)
	case *configv1.DeleteRequest:
		ns.add(counter{"document", r.GetName()}, r.GetExpectedVersion(), asCondition)
	case *configv1.GetRequest:
		ns.add(counter{"document", r.GetName()}, r.GetVersion(), asChoice)
	}
	return ns
}

// addShown adds the numbers of a response, or of a part of it, that a caller may keep.
func (ns *numbers) addShown(request, response proto.Message) {
	stream, name := "", ""
	if r, ok := request.(interface{ GetStream() string }); ok {
		stream = r.GetStream()
	}
	if r, ok := request.(interface{ GetName() string }); ok {
		name = r.GetName()
	}
	switch r := response.(type) {
	case *kvv1.KeyValue:
		ns.add(counter{"key", string(r.GetKey())}, r.GetVersion(), asListed)
	case *kvv1.PutResponse:
		if old := r.GetPrevKv(); old != nil {
			ns.add(counter{"key", string(old.GetKey())}, old.GetVersion()+1, asWritten)
		}
	case *eventv1.AppendResponse:
		ns.add(positionCounter, r.GetLastPosition(), asWritten)
		ns.add(counter{"stream", r.GetStream()}, r.GetLastVersion(), asWritten)
		for _, s := range r.GetStreams() {
			ns.add(counter{"stream", s.GetStream()}, s.GetLastVersion(), asWritten)
		}
	case *eventv1.RecordedEvent:
		version, position := asListed, asMentioned
		if proto.MessageName(request).Parent() == "quorate.event.v1" {
			if version = asRead; stream == "" {
				position = asRead
			}
		}
		ns.add(counter{"stream", r.GetStream()}, r.GetVersion(), version)
		ns.add(positionCounter, r.GetPosition(), position)
	case *eventv1.Stream:
		ns.add(counter{"stream", r.GetName()}, r.GetVersion(), asListed)
		ns.add(positionCounter, r.GetLastPosition(), asMentioned)
	case *eventv1.Erasure:
		ns.add(erasureCounter, r.GetErasureId(), asWritten)
	case *groupv1.Progress:
		ns.add(counter{"group", r.GetGroup().GetName()}, r.GetLast(), asListed)
	case *configv1.Document:
		ns.add(counter{"document", r.GetName()}, r.GetVersion(), asListed)
	case *configv1.PublishResponse:
		ns.add(counter{"document", name}, r.GetVersion(), asWritten)
	case *configv1.RollbackResponse:
		ns.add(counter{"document", name}, r.GetVersion(), asWritten)
	default:
		ns.addShownInFields(request, response)
		ns.addShownBeside(stream, response)
	}
}

func (ns *numbers) addShownInFields(request, response proto.Message) {
	response.ProtoReflect().Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		switch {
		case field.Message() == nil || field.IsMap():
		case field.IsList():
			for i := range value.List().Len() {
				ns.addShown(request, value.List().Get(i).Message().Interface())
			}
		default:
			ns.addShown(request, value.Message().Interface())
		}
		return true
	})
}

// addShownBeside adds the numbers that a response has beside those of its parts.
func (ns *numbers) addShownBeside(stream string, response proto.Message) {
	switch r := response.(type) {
	case *eventv1.ReadResponse:
		ns.add(eventCounter(stream), r.GetThrough(), asRead)
	case *eventv1.SubscribeResponse:
		if stream == "" {
			ns.add(positionCounter, r.GetPosition(), asRead)
		} else {
			ns.add(eventCounter(stream), r.GetVersion(), asRead)
			ns.add(positionCounter, r.GetPosition(), asMentioned)
		}
		ns.add(noticeCounter, predecessor(r.GetNextDeletion()), asRead)
	case *eventv1.ListStreamsResponse:
		ns.add(positionCounter, r.GetLastPosition(), asListed)
	case *groupv1.ListParkedResponse:
		ns.add(positionCounter, r.GetNextAfter(), asMentioned)
	case *sqlv1.GetRowsResponse:
		ns.add(positionCounter, r.GetPosition(), asMentioned)
	case *sqlv1.Progress:
		ns.add(positionCounter, r.GetPosition(), asMentioned)
	case *transactionv1.Transaction:
		ns.add(positionCounter, r.GetLastPosition(), asWritten)
	}
}

// span is a range of numbers above 0. The zero value is empty.
type span struct{ low, high uint64 }

func (s *span) extend(value uint64) {
	if s.low == 0 || value < s.low {
		s.low = value
	}
	s.high = max(s.high, value)
}

func (s span) has(value uint64) bool { return s.low <= value && value <= s.high }

// shown has the numbers of one counter that one cluster has shown.
type shown struct {
	cluster         string
	all, read       span
	listed, written uint64
}

func (s shown) includes(n number) bool {
	switch n.usage {
	case asCursor:
		// That this client has written or listed later events does not mean that it has read these.
		return s.read.has(n.value) || n.value == s.listed || n.value == s.written
	case asChoice:
		return n.value <= s.all.high
	}
	return s.all.has(n.value)
}

// history is what a client knows about the origin of its numbers.
type history struct {
	mu            sync.Mutex
	clusters      []string // The clusters that a number may come from; the last one has responded last.
	recent, older map[uint64]shown
}

// latest returns the cluster that has responded last, or "".
func (h *history) latest() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.clusters) == 0 {
		return ""
	}
	return h.clusters[len(h.clusters)-1]
}

// ids returns all clusters that a number may come from, separated by commas.
func (h *history) ids() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return strings.Join(h.clusters, ",")
}

func (h *history) accept() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.clusters, h.recent, h.older = h.clusters[max(len(h.clusters)-1, 0):], nil, nil
}

func (h *history) find(key uint64) shown {
	if s, ok := h.recent[key]; ok {
		return s
	}
	return h.older[key]
}

// origins returns the clusters that the numbers of a request may come from, or "" if there is nothing to check.
func (h *history) origins(request proto.Message) string {
	kept := keptNumbers(request)
	h.mu.Lock()
	defer h.mu.Unlock()
	var origins []string
	for _, n := range kept {
		s := h.find(maphash.Comparable(counterSeed, n.counter))
		if !s.includes(n) {
			return strings.Join(h.clusters, ",")
		}
		origins = append(origins, s.cluster)
	}
	slices.Sort(origins)
	return strings.Join(slices.Compact(origins), ",")
}

// record notes a call that has succeeded, or waits for a view.
func (h *history) record(cluster string, request, response proto.Message) {
	if cluster == "" {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.clusters = append(slices.DeleteFunc(h.clusters, func(known string) bool { return known == cluster }), cluster)
	if len(h.clusters) > clustersMax {
		h.clusters = slices.Replace(h.clusters, 0, 2, unknownCluster)
	}
	if len(h.clusters) == 1 {
		return
	}
	var ns numbers
	for _, n := range keptNumbers(request) {
		if n.usage == asCursor {
			ns.add(n.counter, n.value, asRead)
		}
	}
	if response != nil {
		ns.addShown(request, response)
	}
	for _, n := range ns {
		h.add(cluster, n)
	}
}

func (h *history) add(cluster string, n number) {
	key := maphash.Comparable(counterSeed, n.counter)
	s := h.find(key)
	if s.cluster != cluster {
		s = shown{cluster: cluster}
	}
	s.all.extend(n.value)
	switch n.usage {
	case asRead:
		s.read.extend(n.value)
	case asListed:
		s.listed = n.value
	case asWritten:
		s.written = n.value
	}
	if h.recent == nil || len(h.recent) >= countersMin {
		h.recent, h.older = map[uint64]shown{}, h.recent
	}
	h.recent[key] = s
}
