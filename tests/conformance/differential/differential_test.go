// Package differential sends the same requests to etcd and to Quorate, and compares responses, codes and texts.
package differential

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

const (
	grpcRequests, jsonRequests = 100_000, 5_000
	// Each pair of servers gets so many requests, unless their keys differ earlier.
	requestsPerPair = 10_000
	pairsMax        = 40
)

// tally collects the results of all pairs.
type tally struct {
	// outcomes counts by method and etcd's status, and tolerated by rule.
	outcomes, tolerated, mismatches map[string]int
	// examples has the shortest mismatch of each kind.
	examples map[string]string
}

type pair struct {
	*tally
	t             *testing.T
	etcd, quorate server
	cluster       *cluster.Cluster
	json          bool
	// watches has a function for each open watch that ends and compares it.
	watches []func()
}

func newTally() *tally {
	return &tally{map[string]int{}, map[string]int{}, map[string]int{}, map[string]string{}}
}

func newPair(t *testing.T, results *tally) *pair {
	etcd, _ := rig.Etcd(t, 1)
	c := rig.Quorate(t, 1)
	return &pair{tally: results, t: t, etcd: connect(t, etcd[0]), quorate: connect(t, c.Endpoints()[0]), cluster: c}
}

func TestQuorateAnswersLargeRequestsAsEtcdDoes(t *testing.T) {
	for scale := 1; scale <= min(rig.Setting(t, "DIFFERENTIAL_SCALE", 100), 100); scale *= 10 {
		t.Run(fmt.Sprint(scale, "x"), func(t *testing.T) { newPair(t, newTally()).compareLarge(scale) })
	}
}

func TestQuorateAnswersAsEtcdDoes(t *testing.T) {
	seed := uint64(rig.Setting(t, "DIFFERENTIAL_SEED", 1))
	results := newTally()
	defer results.report(t)
	onPair := func(name string, run func(*pair)) {
		if !t.Run(name, func(t *testing.T) { run(newPair(t, results)) }) {
			t.FailNow()
		}
	}
	onPair("limits", (*pair).compareLimits)
	for name, left := range map[string]int{"grpc": grpcRequests, "json": jsonRequests} {
		for number := uint64(0); left > 0 && number < pairsMax; number++ {
			onPair(fmt.Sprint(name, number), func(p *pair) {
				p.json = name == "json"
				left -= p.compareRandom(&generator{Rand: rand.New(rand.NewPCG(seed, number)), revision: 1}, min(left, requestsPerPair))
			})
		}
		if left > 0 {
			t.Errorf("%d requests over %s were not sent, because the stores differed too often", left, name)
		}
	}
}

func TestEachRuleIsInTheReference(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/etcd.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(page), "\n## Differences\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, r := range rules {
		if !strings.Contains(section, "\n| "+r.name+" |") {
			t.Errorf("the section \"Differences\" has no row %q", r.name)
		}
	}
}

// compareRandom returns how many requests it has sent.
func (p *pair) compareRandom(g *generator, count int) (sent int) {
	for sent < count {
		if !p.json && g.percent(2) {
			p.startWatch(g.watch())
		}
		for _, c := range g.calls() {
			if p.json && c.path == "" {
				continue
			}
			// A compaction would end the watches that happen to lag.
			if c.method == compact {
				p.finishWatches(g)
				c.request = g.compaction() // That has raised the revision.
			}
			etcd, same := p.compare(c)
			sent++
			g.revision = max(g.revision, headerOf(etcd.response()).GetRevision())
			if c.method == compact && etcd.code == codes.OK {
				g.compacted = c.request.(*pb.CompactionRequest).Revision
			}
			if !same && c.writes && (c.method == compact || !p.haveSameState()) {
				return sent
			}
		}
	}
	p.finishWatches(g)
	return sent
}

func (p *pair) startWatch(create *pb.WatchCreateRequest) {
	etcd, quorate := p.etcd.watch(create), p.quorate.watch(create)
	p.watches = append(p.watches, func() { p.compareOutcomes(call{watch, create}, etcd(), quorate()) })
}

func (p *pair) finishWatches(g *generator) {
	// A watch reports no progress before its start.
	for range futureRevisions {
		p.compare(call{put, &pb.PutRequest{Key: []byte(oneOf(g, keys...))}})
		g.revision++
	}
	for _, finish := range p.watches {
		finish()
	}
	p.watches = nil
}

func (p *pair) haveSameState() bool {
	for _, c := range []call{{get, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}}, {leases, &pb.LeaseLeasesRequest{}}} {
		if erased(c, p.etcd.overGRPC(c), "") != erased(c, p.quorate.overGRPC(c), "") {
			return false
		}
	}
	return true
}

// compare sends a request to both servers. It returns etcd's outcome, and whether Quorate's matches.
func (p *pair) compare(c call) (outcome, bool) {
	send := server.overGRPC
	if p.json {
		send = server.overJSON
	}
	quorate := send(p.quorate, c)
	for _, r := range rules {
		if r.refuses != nil && r.refuses(c, quorate) {
			p.tolerated[r.name]++
			return quorate, true
		}
	}
	etcd := send(p.etcd, c)
	return etcd, p.compareOutcomes(c, etcd, quorate)
}

func (p *pair) compareOutcomes(c call, etcd, quorate outcome) bool {
	p.outcomes[fmt.Sprint(c.name, " ", etcd.code, " ", etcd.text)]++
	for _, o := range []outcome{etcd, quorate} {
		if o.code == codes.Unavailable || o.code == codes.DeadlineExceeded || o.code == codes.Canceled {
			p.t.Fatalf("a server does not answer\n%s", describe(c, etcd, quorate))
		}
	}
	if etcd.String() == quorate.String() {
		return true
	}
	for _, r := range rules {
		if r.allows != nil && r.allows(c, etcd, quorate) {
			p.tolerated[r.name]++
			return true
		}
	}
	expected, got := erased(c, etcd, ""), erased(c, quorate, "")
	if expected != got {
		p.mismatch(firstDifference(expected, got), c, etcd, quorate)
		return false
	}
	for _, r := range rules {
		if r.erases != nil && erased(c, etcd, r.name) != erased(c, quorate, r.name) {
			p.tolerated[r.name]++
		}
	}
	return true
}

// erased returns the text of an outcome after all rules but one.
func erased(c call, o outcome, except string) string {
	if response := o.response(); response != nil {
		o.responses = []proto.Message{proto.Clone(response)}
		for _, r := range rules {
			if r.erases != nil && r.name != except {
				r.erases(c.request, o.response())
			}
		}
	}
	return o.String()
}

// firstDifference names the two statuses, or else the first two fields that differ.
func firstDifference(etcd, quorate string) string {
	a, b := strings.Split(etcd, "\n"), strings.Split(quorate, "\n")
	line := 0
	for line < min(len(a), len(b))-1 && a[line] == b[line] {
		line++
	}
	name := func(text string) string {
		if line > 0 {
			text, _, _ = strings.Cut(text, ":")
		}
		return strings.TrimSpace(text)
	}
	return fmt.Sprintf("etcd has %.80q, Quorate %.80q", name(a[line]), name(b[line]))
}

func (p *pair) mismatch(difference string, c call, etcd, quorate outcome) {
	kind, example := c.name+": "+difference, "on pair "+p.t.Name()+"\n"+describe(c, etcd, quorate)
	if p.mismatches[kind]++; p.mismatches[kind] == 1 || len(example) < len(p.examples[kind]) {
		p.examples[kind] = example
	}
}

func describe(c call, etcd, quorate outcome) string {
	return fmt.Sprintf("request %s:\n%.3000s\netcd: %.3000s\nQuorate: %.3000s", c.name, prototext.Format(c.request), etcd, quorate)
}

func (r *tally) report(t *testing.T) {
	fmt.Println("compared, by etcd's status:")
	for _, name := range slices.Sorted(maps.Keys(r.outcomes)) {
		fmt.Printf("%8d  %s\n", r.outcomes[name], name)
	}
	fmt.Println("tolerated:")
	for _, rule := range rules {
		fmt.Printf("%8d  %s\n", r.tolerated[rule.name], rule.name)
	}
	for _, kind := range slices.Sorted(maps.Keys(r.mismatches)) {
		t.Errorf("%d times: %s\n%s", r.mismatches[kind], kind, r.examples[kind])
	}
	if t.Failed() {
		return
	}
	for _, rule := range rules {
		if r.tolerated[rule.name] == 0 {
			t.Errorf("%q no longer differs: remove the rule and its row in docs/reference/etcd.md", rule.name)
		}
	}
}
