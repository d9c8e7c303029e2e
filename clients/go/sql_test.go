package quorate

import (
	"database/sql"
	"encoding/json"
	"fmt"
	"iter"
	"math"
	"strings"
	"testing"
	"time"

	"quorate.example/client/quoratetest"
)

func mustExec(t *testing.T, c *Client, statement, name string) {
	t.Helper()
	_, err := c.SQL.Exec(t.Context(), strings.ReplaceAll(statement, "NAME", name))
	check(t, err)
}

// appendNumbers appends events with the field n, and returns the last position.
func appendNumbers(t *testing.T, c *Client, stream string, values ...int) MinPosition {
	t.Helper()
	var events []Event
	for _, n := range values {
		events = append(events, Event{Type: "T", Data: fmt.Appendf(nil, `{"n": %d}`, n)})
	}
	appended, err := c.Events.Append(t.Context(), stream, events)
	check(t, err)
	return MinPosition(appended.LastPosition)
}

func TestAnArgumentKeepsItsValue(t *testing.T) {
	ctx, c := setup(t)
	noon := time.Date(2026, 1, 31, 12, 0, 0, 5e8, time.UTC)
	type level int8
	var got struct {
		Flag         bool
		Small, Pause int64
		Large, Price json.Number
		Share        float64
		Words        string
		Raw          []byte
		Noon         Timestamp
		Absent       *int
	}
	query := "SELECT ? flag, ? small, ? AS pause, ? AS large, ? price, ? AS share, ? words, ? AS raw, ? noon, ? AS absent"
	args := []any{true, level(-7), time.Second, uint64(math.MaxUint64), json.Number("-12.50"), 0.5, "x' OR '1", []byte{0, 255}, &noon, (*int)(nil)}
	check(t, pull(t, c.SQL.Query(ctx, query, args...))().Decode(&got))
	wantEqual(t, fmt.Sprint(got), "{true -7 1000 18446744073709551615 -12.50 0.5 x' OR '1 [0 255] "+noon.String()+" <nil>}")
	wantEqual(t, pull(t, c.SQL.Query(ctx, "SELECT :a + :a AS n", sql.Named("a", 2)))().JSON, `{"n":4}`)
	wantError(t, drainError(c.SQL.Query(ctx, "SELECT ?", struct{}{})), ReasonInvalidArgument)
	wantError(t, drainError(c.SQL.Query(ctx, "SELECT FROM")), ReasonInvalidSQL)
	_, err := c.SQL.Exec(ctx, "SELECT 1")
	wantError(t, err, ReasonInvalidArgument)
}

func TestAReadOfAViewIncludesTheCallersWriteOrFails(t *testing.T) {
	ctx, c := setup(t)
	name := strings.ToLower(unique(t))
	mustExec(t, c, "CREATE SOURCE NAME_in (n INT) FROM STREAM 'NAME'", name)
	mustExec(t, c, "/* first */ create MATERIALIZED VIEW NAME AS SELECT n, COUNT(*) AS c FROM NAME_in GROUP BY n", name)
	var thousand []int
	for n := range 1000 {
		thousand = append(thousand, n)
	}
	appendNumbers(t, c, name, thousand...)
	written := appendNumbers(t, c, name, 7, 1000)
	wantEqual(t, pull(t, c.SQL.Lookup(ctx, name, 7, written))().JSON, `{"n":7,"c":2}`)
	rows, err := drain(c.SQL.Lookup(ctx, name, written))
	check(t, err)
	wantEqual(t, len(rows), 1001)

	mustExec(t, c, "PAUSE MATERIALIZED VIEW NAME", name)
	written = appendNumbers(t, c, name, 7)
	var notes string
	check(t, drainError(c.SQL.Lookup(ctx, name, OnNote(func(note string) { notes += note + "\n" }))))
	wantEqual(t, strings.Contains(notes, "paused"), true)
	wantEqual(t, strings.Count(notes, "\n"), 1)
	query := "SELECT c FROM " + name + " WHERE n = ?"
	hasty := connect(t, Options{Endpoints: sharedCluster.Endpoints(), Timeout: time.Second})
	for _, rows := range []iter.Seq2[Row, error]{hasty.SQL.Lookup(ctx, name, 7, written), hasty.SQL.Query(ctx, query, 7, written)} {
		quoratetest.Eventually(t, "a refusal", func() bool {
			err := drainError(rows)
			if err == nil {
				t.Fatal("the paused view was read without the write")
			}
			return asError(err).Reason == ReasonViewBehind
		})
	}
	mustExec(t, c, "RESUME MATERIALIZED VIEW NAME", name)
	wantEqual(t, pull(t, c.SQL.Query(ctx, query, 7, written))().JSON, `{"c":3}`)
}

func TestALiveQueryResumesAfterARestartAndEndsAfterARestore(t *testing.T) {
	ctx, c, cluster := setupAlone(t)
	appendNumbers(t, c, "s", 1)
	backup := cluster.Backup()
	// The stream has no source, so the resumed query needs the columns that were inferred.
	next, stop := iter.Pull2(c.SQL.Query(ctx, "SELECT * FROM s EMIT CHANGES"))
	defer stop()
	expect := func(want string, failure error) {
		t.Helper()
		row, err, _ := next()
		wantError(t, err, failure)
		wantEqual(t, strings.Contains(row.JSON, want) && !strings.Contains(row.JSON, "later"), true)
	}
	expect(`"n":1`, nil)
	cluster.Restart(cluster.Nodes()[0])
	_, err := c.Events.Append(ctx, "s", []Event{{Type: "T", Data: []byte(`{"n": 2, "later": true}`)}})
	check(t, err)
	expect(`"n":2`, nil)
	cluster.Restore(backup)
	appendNumbers(t, c, "s", 3, 4)
	expect("", ReasonQueryFailed)
}
