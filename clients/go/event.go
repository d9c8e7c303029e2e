// Events and appends. Reads and subscriptions are in event_read.go.

package quorate

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	eventv1 "quorate.example/client/pb/event/v1"
)

// Events appends to streams and reads them. It is [Client.Events].
type Events struct{ client *Client }

// An Event is what a caller appends to a stream. Only Type is required.
type Event struct {
	// Type has 1 to 256 bytes.
	Type string
	// Data has at most 1 MiB. Nil is absent, which differs from empty.
	Data []byte
	// ID keeps the event from being appended twice while its stream retains it. Any text other than a UUID
	// is replaced by a UUID, the same as in the other clients. If it is empty, the cluster chooses one.
	ID string
	// Key orders events in a group, and selects them for compaction. Nil is absent.
	Key []byte
	// Tags are up to 32 labels by which a [Filter] finds the event.
	Tags []string
	// Metadata has at most 64 entries and 16 KiB.
	Metadata map[string]string
	// Headers are metadata with binary values, as in Kafka.
	Headers []Header
	// ContentType is the media type of Data.
	ContentType string
	// Time is when the event happened, according to the caller. It may be zero.
	Time time.Time
	// Stream overrides the stream of the append, so that one append can write to several.
	Stream string
}

// A Header is metadata of an event. Names may repeat, and a nil Value is absent.
type Header struct {
	Name  string
	Value []byte
}

// JSONEvent returns an event whose data is the value as JSON. It fails if [json.Marshal] does.
func JSONEvent(eventType string, value any) (Event, error) {
	data, err := json.Marshal(value)
	if err != nil {
		return Event{}, fmt.Errorf("encoding an event of type %q: %w", eventType, err)
	}
	return Event{Type: eventType, Data: data, ContentType: "application/json"}, nil
}

// A RecordedEvent is an event in a stream.
type RecordedEvent struct {
	Event
	// Version is the event's number in its stream, from 1.
	Version uint64
	// Position is the event's number in the order of all streams, from 1.
	Position uint64
	// RecordTime is when the cluster recorded the event.
	RecordTime time.Time
	// Redacted reports whether the data, metadata and headers were removed.
	Redacted bool
}

// Decode parses the event's data as JSON into the value that target points to.
func (e RecordedEvent) Decode(target any) error {
	if err := json.Unmarshal(e.Data, target); err != nil {
		return fmt.Errorf("decoding version %d of stream %q: %w", e.Version, e.Stream, err)
	}
	return nil
}

// A Filter selects the events that fulfil each field that is set. It is also a [ReadOption]: with several
// filters, an event must match one of them.
type Filter struct {
	// StreamPrefix is the beginning of the stream's name.
	StreamPrefix string
	// Types are up to 32 types, of which the event has one.
	Types []string
	// Tags are up to 32 tags, of which the event has all.
	Tags []string
}

// An AppendOption is [ExpectVersion], [ExpectStream], [ExpectNoMatch], [RequireLock] or [RequestID].
type AppendOption interface {
	applyToAppend(*eventv1.AppendRequest) error
}

type appendOption func(*eventv1.AppendRequest) error

func (o appendOption) applyToAppend(request *eventv1.AppendRequest) error { return o(request) }

// ExpectVersion appends only if the stream's last event has this version, which is 0 for a new stream.
// Otherwise the append fails with [ReasonWrongExpectedVersion]. An append takes either it or [ExpectStream], once.
func ExpectVersion(version uint64) AppendOption {
	return expectation(&eventv1.AppendRequest{Expected: &eventv1.AppendRequest_ExpectedVersion{ExpectedVersion: version}})
}

// ExpectStream appends only if the stream exists.
func ExpectStream() AppendOption {
	exists := &eventv1.AppendRequest_ExpectedState{ExpectedState: eventv1.ExpectedState_EXPECTED_STATE_EXISTS}
	return expectation(&eventv1.AppendRequest{Expected: exists})
}

// expectation takes a request, because the type of its field Expected is not exported.
func expectation(model *eventv1.AppendRequest) appendOption {
	return func(request *eventv1.AppendRequest) error {
		if request.Expected != nil {
			return invalid("an append takes one ExpectVersion or ExpectStream; remove the others")
		}
		request.Expected = model.Expected
		return nil
	}
}

// ExpectNoMatch appends only if no event of any stream after the position matches one of the filters.
// Otherwise the append fails with [ReasonEventMatches]. It takes 1 to 32 filters, each with types or tags.
// An append takes it at most once.
func ExpectNoMatch(after uint64, filters ...Filter) AppendOption {
	return appendOption(func(request *eventv1.AppendRequest) error {
		if request.Condition != nil {
			return invalid("an append takes ExpectNoMatch once; pass all filters to one")
		}
		request.Condition = &eventv1.AppendCondition{NoneMatch: encodeFilters(filters), After: after}
		return nil
	})
}

// Appended is the result of an append. With several streams, the versions are those of the first.
type Appended struct {
	// FirstVersion and LastVersion are the events' range in their stream. Pass the last to [ExpectVersion].
	FirstVersion, LastVersion uint64
	// FirstPosition and LastPosition are their range in all streams. Pass the last to [MinPosition].
	FirstPosition, LastPosition uint64
	// Duplicate reports that the stream had events with these ids already, so that nothing was appended.
	Duplicate bool
}

// Append appends 1 to 1,000 events with at most 4 MiB, atomically and at most once.
// After [ErrUnknownOutcome], a second call is safe with the error's [RequestID], or if the events have ids.
func (e *Events) Append(ctx context.Context, stream string, events []Event, options ...AppendOption) (Appended, error) {
	request, err := appendRequest(stream, events, options)
	if err != nil {
		return Appended{}, err
	}
	response, err := call[*eventv1.AppendResponse](ctx, e.client, request)
	return appendedOf(response), err
}

func appendRequest(stream string, events []Event, options []AppendOption) (*eventv1.AppendRequest, error) {
	request := &eventv1.AppendRequest{Stream: stream}
	for _, event := range events {
		request.Events = append(request.Events, event.encode())
	}
	for _, option := range options {
		if err := option.applyToAppend(request); err != nil {
			return nil, err
		}
	}
	return request, nil
}

func appendedOf(response *eventv1.AppendResponse) Appended {
	return Appended{
		FirstVersion:  response.GetFirstVersion(),
		LastVersion:   response.GetLastVersion(),
		FirstPosition: response.GetFirstPosition(),
		LastPosition:  response.GetLastPosition(),
		Duplicate:     response.GetDuplicate(),
	}
}

// Trim deletes the events of a stream before a version. It fails with [ReasonStreamNotFound] without the stream.
func (e *Events) Trim(ctx context.Context, stream string, beforeVersion uint64, options ...ChangeOption) error {
	before := &eventv1.TrimStreamRequest_BeforeVersion{BeforeVersion: beforeVersion}
	request := &eventv1.TrimStreamRequest{Stream: stream, Before: before, RequestId: chosenID(options)}
	_, err := call[*eventv1.TrimStreamResponse](ctx, e.client, request)
	return err
}

func (e Event) encode() *eventv1.Event {
	encoded := &eventv1.Event{
		Id:          asUUID(e.ID),
		Type:        e.Type,
		Data:        e.Data,
		Key:         e.Key,
		Tags:        e.Tags,
		Metadata:    e.Metadata,
		ContentType: e.ContentType,
		Stream:      e.Stream,
	}
	for _, header := range e.Headers {
		encoded.Headers = append(encoded.Headers, &eventv1.Header{Name: header.Name, Value: header.Value})
	}
	if !e.Time.IsZero() {
		encoded.EventTime = timestamppb.New(e.Time)
	}
	return encoded
}

func decodeEvent(encoded *eventv1.RecordedEvent) RecordedEvent {
	event := Event{
		ID:          encoded.Id,
		Type:        encoded.Type,
		Data:        encoded.Data,
		Key:         encoded.Key,
		Tags:        encoded.Tags,
		Metadata:    encoded.Metadata,
		ContentType: encoded.ContentType,
		Stream:      encoded.Stream,
	}
	for _, header := range encoded.Headers {
		event.Headers = append(event.Headers, Header{Name: header.Name, Value: header.Value})
	}
	if encoded.EventTime != nil {
		event.Time = encoded.EventTime.AsTime()
	}
	return RecordedEvent{
		Event:      event,
		Version:    encoded.Version,
		Position:   encoded.Position,
		RecordTime: encoded.RecordTime.AsTime(),
		Redacted:   encoded.Redacted,
	}
}

func encodeFilters(filters []Filter) (encoded []*eventv1.EventFilter) {
	for _, filter := range filters {
		encoded = append(encoded, &eventv1.EventFilter{StreamPrefix: filter.StreamPrefix, Types: filter.Types, Tags: filter.Tags})
	}
	return encoded
}
