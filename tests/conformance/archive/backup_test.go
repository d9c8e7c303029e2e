package archive

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"os"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"
	"github.com/zeebo/xxh3"

	"quorate/conformance/cluster"
)

// state is what a node has reported about its whole state at one index.
type state struct {
	Index int64  `json:"appliedIndex"`
	Hash  string `json:"fullHash"`
}

// states asks each running node for its hash. It involves neither the archive nor a backup.
func states(c *cluster.Cluster) (all []state, err error) {
	output, err := c.Quorate("cluster", "hash", "-o", "jsonl")
	for line := range bytes.Lines(output) {
		var one state
		if err := json.Unmarshal(line, &one); err != nil {
			return nil, err
		}
		all = append(all, one)
	}
	return all, err
}

// hashOfBackup hashes the rows of a backup as a node hashes its state, so that the test trusts no figure of the archive's
// program. The formats are in crates/server/storage/src/backup/format.rs and crates/server/state-machine/src/snapshot/.
func hashOfBackup(t *testing.T, file string) string {
	const magicAndVersion, frameChecksum, chunk, row = 12, 8, 'C', 1
	rest, err := os.ReadFile(file)
	require.NoError(t, err)
	take := func(count uint32) (taken []byte) {
		taken, rest = rest[:count], rest[count:]
		return taken
	}
	length := func() uint32 { return binary.BigEndian.Uint32(take(4)) }

	var snapshot []byte
	for take(magicAndVersion); len(rest) > 0; take(4) {
		if tag, body := take(1)[0], take(length()); tag == chunk {
			snapshot = append(snapshot, body...)
		}
	}
	decoder, err := zstd.NewReader(nil)
	require.NoError(t, err)
	defer decoder.Close()
	var plain []byte
	for rest = snapshot[magicAndVersion:]; len(rest) > 0; {
		count := length()
		take(frameChecksum)
		plain, err = decoder.DecodeAll(take(count), plain)
		require.NoError(t, err)
	}
	hash := xxh3.New()
	for rest = plain[magicAndVersion:]; take(1)[0] == row; {
		for _, count := range []uint32{length(), length()} {
			hash.Write(binary.BigEndian.AppendUint64(nil, uint64(count)))
			hash.Write(take(count))
		}
	}
	return fmt.Sprintf("%x", hash.Sum128().Bytes())
}
