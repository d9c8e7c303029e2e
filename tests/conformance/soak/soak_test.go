// Package soak uses three nodes as kube-apiserver does, for a long time, and samples their disk and memory.
package soak

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

const (
	pods, writers = 5000, 20
	podBytes      = 2000
	// Each writer updates a pod at this interval: 500 updates a second in all.
	updateInterval = 40 * time.Millisecond
	// The run has so many compactions: one in five minutes of an hour, as in Kubernetes.
	periods, samplesPerPeriod = 12, 30
	// The mean of the last third may exceed that of the middle third by this factor. A steady leak gives up to 1.67.
	tolerance = 1.15
)

func TestDiskAndMemoryStayFlat(t *testing.T) {
	period := time.Duration(rig.Setting(t, "SOAK_MINUTES", 60)) * time.Minute / periods
	c := rig.Quorate(t, 3)
	store := rig.Client(t, c.Endpoints()...)
	load, ctx := errgroup.WithContext(t.Context())
	for writer := range writers {
		load.Go(func() error { return update(ctx, store, writer) })
	}
	load.Go(func() error { return emitEvents(ctx, store, period) })
	for _, url := range c.Endpoints() {
		node := rig.Client(t, url)
		load.Go(func() error { return watch(ctx, node) })
	}

	var disk, memory [3]float64 // The mean of each third, in megabytes.
	var revision int64
	fmt.Println("| minute | revision | disk, MB | resident, MB |\n|--:|--:|--:|--:|")
	for number := range periods {
		var meanDisk, meanMemory float64
		for range samplesPerPeriod {
			select {
			case <-ctx.Done():
				t.Fatal(load.Wait())
			case <-time.After(period / samplesPerPeriod):
			}
			_, resident := rig.Usage(t, rig.Pids(c)...)
			meanDisk += diskMegabytes(c) / samplesPerPeriod
			meanMemory += resident / samplesPerPeriod
		}
		disk[number*3/periods] += meanDisk * 3 / periods
		memory[number*3/periods] += meanMemory * 3 / periods
		// Kubernetes compacts up to the revision of its previous compaction.
		if revision != 0 {
			_, err := store.Compact(ctx, revision)
			require.NoError(t, err)
		}
		revision = list(ctx, t, store)
		fmt.Printf("| %.0f | %d | %.0f | %.0f |\n", period.Minutes()*float64(number+1), revision, meanDisk, meanMemory)
	}
	assert.LessOrEqual(t, disk[2], disk[1]*tolerance, "the disk of the largest node grows")
	assert.LessOrEqual(t, memory[2], memory[1]*tolerance, "the memory of the largest node grows")
}

// update replaces each of the writer's pods in turn, if it has not changed.
func update(ctx context.Context, store *clientv3.Client, writer int) error {
	revisions, value := make([]int64, pods/writers), make([]byte, podBytes)
	ticks := time.Tick(updateInterval)
	for pod := 0; ; pod = (pod + 1) % len(revisions) {
		<-ticks
		rand.Read(value)
		key := fmt.Sprintf("/registry/pods/%d/%d", writer, pod)
		response, err := store.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", revisions[pod])).
			Then(clientv3.OpPut(key, string(value))).Else(clientv3.OpGet(key)).Commit()
		if err != nil {
			return err
		}
		if !response.Succeeded {
			return fmt.Errorf("%s is no longer at revision %d", key, revisions[pod])
		}
		revisions[pod] = response.Header.Revision
	}
}

// emitEvents writes keys with new names, which only the expiry of their leases deletes.
func emitEvents(ctx context.Context, store *clientv3.Client, ttl time.Duration) error {
	for ticks := time.Tick(updateInterval); ; {
		lease, err := store.Grant(ctx, int64(ttl.Seconds())+60)
		if err != nil {
			return err
		}
		for range 200 {
			<-ticks
			if _, err := store.Put(ctx, "/registry/events/"+rand.Text(), rand.Text(), clientv3.WithLease(lease.ID)); err != nil {
				return err
			}
		}
	}
}

// watch checks that no revision is missing. It starts at the first one, and lasts across all compactions.
func watch(ctx context.Context, node *clientv3.Client) error {
	var last int64 = 1
	for response := range node.Watch(clientv3.WithRequireLeader(ctx), "/registry/",
		clientv3.WithPrefix(), clientv3.WithRev(2), clientv3.WithPrevKV(), clientv3.WithProgressNotify()) {
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			if event.Kv.ModRevision != last && event.Kv.ModRevision != last+1 {
				return fmt.Errorf("a watch got revision %d after %d", event.Kv.ModRevision, last)
			}
			last = event.Kv.ModRevision
		}
	}
	return errors.New("a watch has ended")
}

// list reads all pods in pages, and returns their revision.
func list(ctx context.Context, t *testing.T, store *clientv3.Client) (revision int64) {
	for key := "/registry/pods/"; ; {
		page, err := store.Get(ctx, key, clientv3.WithRange("/registry/pods0"), clientv3.WithLimit(500), clientv3.WithRev(revision))
		require.NoError(t, err)
		if revision == 0 {
			revision = page.Header.Revision
		}
		if !page.More {
			return revision
		}
		key = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
}

// diskMegabytes returns the size of the largest node's files.
func diskMegabytes(c *cluster.Cluster) (largest float64) {
	for _, node := range c.Nodes {
		var bytes int64
		// A file may be deleted meanwhile.
		_ = filepath.Walk(node.DataDir, func(_ string, file fs.FileInfo, err error) error {
			if err == nil {
				bytes += file.Size()
			}
			return nil
		})
		largest = max(largest, float64(bytes)/1e6)
	}
	return largest
}
