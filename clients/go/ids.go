// Request ids, which let the cluster apply a repeated change at most once.

package quorate

import (
	"crypto/rand"
	"crypto/sha1"
	"encoding/binary"
	"fmt"
	"regexp"
	"strconv"
	"sync"
	"time"
)

// Never change it: the same text must give the same id in every version and in every client.
const idNamespace = "\x5d\x0f\x4c\x0e\x6b\x0b\x4f\x0a\x9a\x55\x71\x75\x6f\x72\x61\x74"

var uuidPattern = regexp.MustCompile(`^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}$`)

// requestIDs generates UUIDv7s (RFC 9562), so that the cluster recognises a request that it has forgotten.
type requestIDs struct {
	mu          sync.Mutex
	clusterTime time.Time // The cluster's clock at readAt, if a refusal has reported it.
	readAt      time.Time
}

func (r *requestIDs) now() time.Time {
	if r.readAt.IsZero() {
		return time.Now()
	}
	return latest(time.Now(), r.clusterTime.Add(time.Since(r.readAt)))
}

func (r *requestIDs) draw() string {
	r.mu.Lock()
	now := r.now()
	r.mu.Unlock()
	id := make([]byte, 16)
	binary.BigEndian.PutUint64(id, uint64(now.UnixMilli())<<16)
	rand.Read(id[6:])
	return formatUUID(id, 7)
}

// correct follows the cluster's clock from now on, if that of this machine is behind.
func (r *requestIDs) correct(clusterMillis string) {
	if millis, err := strconv.ParseInt(clusterMillis, 10, 64); err == nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		if reported := time.UnixMilli(millis); reported.After(r.now()) {
			r.clusterTime, r.readAt = reported, time.Now()
		}
	}
}

// asUUID returns a UUID or "" as it is, and for any other text always the same UUIDv5.
func asUUID(text string) string {
	if text == "" || uuidPattern.MatchString(text) {
		return text
	}
	hash := sha1.Sum([]byte(idNamespace + text))
	return formatUUID(hash[:16], 5)
}

func formatUUID(id []byte, version byte) string {
	id[6], id[8] = id[6]&0x0f|version<<4, id[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:])
}
