// SQL over event streams, and reads of materialized views.
//
// A statement is retried until a node has accepted it. A query with EMIT CHANGES then survives the loss of
// its node: another one continues it from the last token. Any other result ends with an error.

package quorate

import (
	"context"
	"errors"
	"iter"
	"regexp"
	"slices"
	"strconv"
	"time"

	"google.golang.org/grpc/codes"

	sqlv1 "quorate.example/client/pb/sql/v1"
)

const (
	// The metadata that limits a node's wait for materialized views, and the longest wait that it grants.
	viewWaitKey = "quorate-view-wait-ms"
	viewWaitMax = 2 * time.Second
)

var changingStatement = regexp.MustCompile(`(?i)^(\s|--[^\n]*\n|/\*([^*]|\*+[^*/])*\*+/)*(BEGIN|CREATE|DROP|EXECUTE|INSERT|PAUSE|RESUME)\b`)

// SQL runs statements, and reads materialized views. It is [Client.SQL].
//
// An argument is nil, a bool, number, string, []byte, [time.Time], [time.Duration], a [encoding/json.Number]
// for a DECIMAL, or a pointer to one of these. [database/sql.Named] gives the value of a placeholder `:name`.
// [MinPosition] and [OnNote] may be anywhere among the arguments, and so may the [RequestID] of a change.
type SQL struct{ client *Client }

// MinPosition is an argument that waits until each materialized view includes the event at this position,
// such as [Appended.LastPosition]. After [Options.Timeout], the read fails with [ReasonViewBehind].
type MinPosition uint64

// OnNote is an argument that receives the cluster's notes, such as on a misspelt stream or a paused view.
// Without it, they are logged.
type OnNote func(note string)

// Exec runs a statement without rows, at most once. It returns what the statement has done, or the text of
// EXPLAIN or SHOW CREATE. It fails with [ReasonInvalidSQL] if the statement is wrong.
func (s *SQL) Exec(ctx context.Context, statement string, args ...any) (text string, err error) {
	var hasRows bool
	err = s.execute(ctx, statement, args, func(part *sqlv1.ExecuteResponse) bool {
		text += part.GetMessage() + part.GetText()
		hasRows = part.GetHeader() != nil
		return !hasRows
	})
	if hasRows {
		return "", invalid("the statement has rows; run it with Query")
	}
	return text, err
}

// Query yields the rows of a statement. Each loop runs it again.
//
// With EMIT CHANGES it yields the changes of the result until ctx ends, and resumes at another node without
// a gap or a repeated row. If that is impossible, as after a restore, it fails. Any other query fails with
// [ErrUnavailable] if it loses its node after the result has begun.
func (s *SQL) Query(ctx context.Context, statement string, args ...any) iter.Seq2[Row, error] {
	return sequence(ctx, func(yield func(Row) bool) error {
		var columns []*sqlv1.Column
		return s.execute(ctx, statement, args, func(part *sqlv1.ExecuteResponse) bool {
			if header := part.GetHeader(); header != nil {
				columns = header.Columns
			}
			for _, row := range part.GetRows().GetRows() {
				if !yield(Row{Kind: row.Kind, JSON: row.Json, Columns: columns}) {
					return false
				}
			}
			return true
		})
	})
}

// Lookup yields the rows of a materialized view whose key begins with the arguments, in the order of the key.
// Each page of up to 1,000 rows is a consistent result; a later page may include later events.
func (s *SQL) Lookup(ctx context.Context, view string, key ...any) iter.Seq2[Row, error] {
	return sequence(ctx, func(yield func(Row) bool) error {
		arguments, err := s.parseArguments(key)
		if err != nil {
			return err
		}
		if arguments.requestID != "" {
			return invalid("a lookup changes nothing; remove its RequestID")
		}
		request := &sqlv1.GetRowsRequest{View: view, MinPosition: arguments.minPosition}
		for _, parameter := range arguments.parameters {
			if parameter.Name != "" {
				return invalid("the key has the named value %q; give its columns in their order", parameter.Name)
			}
			request.Key = append(request.Key, parameter.Value)
		}
		var notes []string
		for {
			page, err := call[*sqlv1.GetRowsResponse](ctx, s.client, request)
			if err != nil {
				return err
			}
			// Each page repeats what the view lacks.
			if !slices.Equal(page.Notes, notes) {
				notes = page.Notes
				arguments.notify(notes)
			}
			for _, row := range page.Rows {
				if !yield(Row{Kind: RowInsert, JSON: row, Columns: page.Columns}) {
					return nil
				}
			}
			if request.PageToken = page.NextPageToken; len(request.PageToken) == 0 {
				return nil
			}
		}
	})
}

// execute passes each part of the result to take, until that returns false.
func (s *SQL) execute(ctx context.Context, statement string, args []any, take func(*sqlv1.ExecuteResponse) bool) error {
	arguments, err := s.parseArguments(args)
	if err != nil {
		return err
	}
	request := &sqlv1.ExecuteRequest{Sql: statement, Parameters: arguments.parameters, MinPosition: arguments.minPosition}
	if changingStatement.MatchString(statement) {
		request.RequestId = arguments.requestID
		// It has one response, so on the wire it is a unary call, which reports an unknown outcome.
		part, err := call[*sqlv1.ExecuteResponse](ctx, s.client, request)
		if err == nil {
			arguments.notify(part.Notes)
			take(part)
		}
		return err
	}
	if arguments.requestID != "" {
		return invalid("the statement changes nothing; remove its RequestID")
	}
	// With an id, a retry is safe even for a change that the pattern has missed.
	request.RequestId = s.client.ids.draw()
	for deadline := time.Now().Add(s.client.timeout); ; {
		// The call has no deadline, because that would end its result. It is repeated after short waits instead.
		began, wait := time.Now(), min(max(time.Until(deadline), 0), viewWaitMax)
		var hasResponded bool
		err := s.follow(ctx, request, wait, func(part *sqlv1.ExecuteResponse) bool {
			hasResponded = true
			arguments.notify(part.Notes)
			return take(part)
		})
		// If the node has not waited for the view, a repetition would not either.
		if !errors.Is(err, ReasonViewBehind) || hasResponded || !time.Now().Before(deadline) || time.Since(began) < wait/2 {
			return err
		}
	}
}

func (s *SQL) follow(ctx context.Context, request *sqlv1.ExecuteRequest, viewWait time.Duration, take func(*sqlv1.ExecuteResponse) bool) error {
	resumes := func(err *Error) bool {
		// A query that has filled its node's memory would fill that of each other node in turn.
		_, isOfStream := err.Metadata["stream"]
		return len(request.ResumeToken) > 0 && (err.Code != codes.ResourceExhausted || isOfStream)
	}
	options := streamOptions{ends: true, resumes: resumes, headers: []string{viewWaitKey, strconv.FormatInt(viewWait.Milliseconds(), 10)}}
	// A node that knew the context's deadline would wait for a view until then, and ignore viewWait.
	unlimited, cancel := endWith(context.WithoutCancel(ctx), ctx)
	defer cancel()
	for part, err := range stream[*sqlv1.ExecuteResponse](unlimited, s.client, request, options) {
		if ctx.Err() != nil {
			return interrupted(ctx)
		}
		if err != nil {
			return err
		}
		if header := part.msg.GetHeader(); header != nil {
			request.Inferred = header.Inferred
		}
		if len(part.msg.ResumeToken) > 0 {
			request.ResumeToken = part.msg.ResumeToken
		}
		if !take(part.msg) {
			break
		}
	}
	return nil
}
