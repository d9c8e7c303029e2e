// The values of SQL: arguments from Go's types, and rows as JSON.

package quorate

import (
	"bytes"
	"database/sql"
	"encoding/json"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	sqlv1 "quorate.example/client/pb/sql/v1"
)

// RowKind is what happens to a row of a result. Without EMIT CHANGES it is always [RowInsert].
type RowKind = sqlv1.ChangeKind

// An update removes the old row with RowUpdateBefore, and adds the new one with RowUpdateAfter.
const (
	RowInsert       = sqlv1.ChangeKind_CHANGE_KIND_INSERT
	RowUpdateBefore = sqlv1.ChangeKind_CHANGE_KIND_UPDATE_BEFORE
	RowUpdateAfter  = sqlv1.ChangeKind_CHANGE_KIND_UPDATE_AFTER
	RowDelete       = sqlv1.ChangeKind_CHANGE_KIND_DELETE
)

// A Row is a row of a result, or a change of one.
type Row struct {
	// Kind is what happens to the row.
	Kind RowKind
	// JSON is an object with one field for each column.
	JSON string
	// Columns has the names and SQL types, in order. All rows of a result share it.
	Columns []*sqlv1.Column
}

// Decode stores the row in the struct or map that target points to, by the rules of [encoding/json].
// The column total_sum also sets a field TotalSum.
// Use [json.Number] for an exact DECIMAL, and [Timestamp] for a TIMESTAMP. An INTERVAL is a number of
// milliseconds. A number in an `any` becomes a json.Number, so that it stays exact.
func (r Row) Decode(target any) error {
	decoder := json.NewDecoder(bytes.NewReader(adaptJSON([]byte(r.JSON), reflect.TypeOf(target))))
	decoder.UseNumber()
	if err := decoder.Decode(target); err != nil {
		return fmt.Errorf("decoding a row: %w", err)
	}
	return nil
}

// Timestamp decodes a TIMESTAMP of a [Row]. Its text is in UTC, but lacks the zone that [time.Time] needs.
type Timestamp struct{ time.Time }

// UnmarshalJSON parses a TIMESTAMP. NULL leaves the value unchanged.
func (t *Timestamp) UnmarshalJSON(data []byte) error {
	var text *string
	if err := json.Unmarshal(data, &text); err != nil || text == nil {
		return err
	}
	return t.Time.UnmarshalText([]byte(strings.TrimSuffix(strings.Replace(*text, " ", "T", 1), "Z") + "Z"))
}

type sqlArguments struct {
	parameters  []*sqlv1.Parameter
	minPosition uint64
	onNote      OnNote
	requestID   string
}

func (a sqlArguments) notify(notes []string) {
	for _, note := range notes {
		a.onNote(note)
	}
}

func (s *SQL) parseArguments(args []any) (sqlArguments, error) {
	parsed := sqlArguments{onNote: func(note string) { s.client.log.Warn("note on a statement", "note", note) }}
	for _, arg := range args {
		switch arg := arg.(type) {
		case MinPosition:
			parsed.minPosition = max(parsed.minPosition, uint64(arg))
		case RequestID:
			parsed.requestID = arg.uuid()
		case OnNote:
			parsed.onNote = arg
		default:
			named, isNamed := arg.(sql.NamedArg)
			if !isNamed {
				named.Value = arg
			}
			value, err := sqlValue(named.Value)
			if err != nil {
				return parsed, err
			}
			parsed.parameters = append(parsed.parameters, &sqlv1.Parameter{Name: named.Name, Value: value})
		}
	}
	return parsed, nil
}

func sqlValue(arg any) (*sqlv1.Value, error) {
	value := &sqlv1.Value{}
	switch arg := arg.(type) {
	case nil:
	case []byte:
		if arg != nil {
			value.Kind = &sqlv1.Value_BytesValue{BytesValue: arg}
		}
	case json.Number:
		value.Kind = &sqlv1.Value_DecimalValue{DecimalValue: string(arg)}
	case time.Time:
		value.Kind = &sqlv1.Value_TimestampValue{TimestampValue: timestamppb.New(arg)}
	case Timestamp:
		return sqlValue(arg.Time)
	case time.Duration:
		value.Kind = &sqlv1.Value_IntervalValue{IntervalValue: durationpb.New(arg)}
	default:
		return sqlValueOfKind(reflect.ValueOf(arg))
	}
	return value, nil
}

// sqlValueOfKind also converts the caller's own types, such as `type UserID int64`.
func sqlValueOfKind(arg reflect.Value) (*sqlv1.Value, error) {
	value := &sqlv1.Value{}
	switch {
	case arg.Kind() == reflect.Pointer && arg.IsNil():
	case arg.Kind() == reflect.Pointer:
		return sqlValue(arg.Elem().Interface())
	case arg.Kind() == reflect.Bool:
		value.Kind = &sqlv1.Value_BoolValue{BoolValue: arg.Bool()}
	case arg.Kind() == reflect.String:
		value.Kind = &sqlv1.Value_StringValue{StringValue: arg.String()}
	case arg.CanFloat():
		value.Kind = &sqlv1.Value_DoubleValue{DoubleValue: arg.Float()}
	case arg.CanInt():
		value.Kind = &sqlv1.Value_IntValue{IntValue: arg.Int()}
	case arg.CanUint() && arg.Uint() <= math.MaxInt64:
		value.Kind = &sqlv1.Value_IntValue{IntValue: int64(arg.Uint())}
	case arg.CanUint():
		value.Kind = &sqlv1.Value_DecimalValue{DecimalValue: strconv.FormatUint(arg.Uint(), 10)}
	default:
		return nil, invalid("SQL has no value for a %s; pass a bool, number, string, []byte, time or duration", arg.Type())
	}
	return value, nil
}
