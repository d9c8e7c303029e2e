// Reads and subscriptions. Each response advances the request with which its stream resumes, so an
// interruption neither repeats nor omits an event.

package quorate

import (
	"context"
	"errors"
	"iter"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	eventv1 "quorate.example/client/pb/event/v1"
)

// A ReadOption is a [Start], a [Filter], or for [Events.Read] only, [MaxEvents] or [Backwards].
type ReadOption interface{ applyToRead(*readChoices) }

type readChoices struct {
	start     Start
	filters   []Filter
	limit     uint64
	isLimited bool
	backwards bool
}

type readOption func(*readChoices)

func (o readOption) applyToRead(choices *readChoices) { o(choices) }
func (s Start) applyToRead(choices *readChoices)      { choices.start = s }
func (f Filter) applyToRead(choices *readChoices)     { choices.filters = append(choices.filters, f) }

func readChoicesOf(options []ReadOption) (choices readChoices) {
	for _, option := range options {
		option.applyToRead(&choices)
	}
	return choices
}

// A Start is the first event of a read, a subscription or a group. The zero value is the first retained event.
type Start struct {
	number uint64
	time   *timestamppb.Timestamp
	atEnd  bool
}

// From starts at this version of one stream, or at this position of all streams.
// For a number that you have stored, use [Client.WithClusterID] to notice a restore.
func From(number uint64) Start { return Start{number: number} }

// FromTime starts with the first event that was recorded at or after this time; backwards, at or before it.
func FromTime(moment time.Time) Start { return Start{time: timestamppb.New(moment)} }

// FromEnd starts a subscription or a group after the current last event.
func FromEnd() Start { return Start{atEnd: true} }

// MaxEvents ends a read after so many events; at least 1.
func MaxEvents(count uint64) ReadOption {
	return readOption(func(choices *readChoices) { choices.limit, choices.isLimited = count, true })
}

// Backwards reads from the start, by default the last event, down to the first retained event.
func Backwards() ReadOption {
	return readOption(func(choices *readChoices) { choices.backwards = true })
}

// Read yields the events of a stream, or of all streams if the name is empty, up to the current end.
//
// It fails with [ReasonStreamNotFound] if the stream does not exist or is erased meanwhile, with [ReasonTrimmed] if its next
// event was removed, and with [ReasonWrongIdentity] if a restore has lost an event that it has yielded.
func (e *Events) Read(ctx context.Context, name string, options ...ReadOption) iter.Seq2[RecordedEvent, error] {
	choices := readChoicesOf(options)
	return sequence(ctx, func(yield func(RecordedEvent) bool) error {
		if choices.start.atEnd || choices.isLimited && choices.limit == 0 {
			return invalid("a read takes neither FromEnd nor MaxEvents(0); for the last events, use Backwards")
		}
		return e.read(ctx, &eventv1.ReadRequest{
			Stream:    name,
			From:      choices.start.number,
			FromTime:  choices.start.time,
			Limit:     choices.limit,
			Backwards: choices.backwards,
			Filters:   encodeFilters(choices.filters),
		}, yield)
	})
}

func (e *Events) read(ctx context.Context, request *eventv1.ReadRequest, yield func(RecordedEvent) bool) error {
	// A forward read resumes after its newest event, which the node checks. A backward read must ask for that.
	var newest uint64
	var cluster string
	var wasInterrupted bool
	checkNewest := func() error {
		if !wasInterrupted || newest == 0 {
			return nil
		}
		wasInterrupted = false
		return e.checkHistory(ctx, request.Stream, newest, cluster)
	}
	resumes := func(*Error) bool {
		wasInterrupted = true
		return true
	}
	for response, err := range stream[*eventv1.ReadResponse](ctx, e.client, request, streamOptions{ends: true, resumes: resumes}) {
		if newest > 0 && errors.Is(err, ReasonTrimmed) {
			break // The first retained event has moved up, and it is the end of a backward read.
		}
		if err == nil {
			err = checkNewest()
		}
		if err != nil {
			return err
		}
		for _, event := range response.msg.Events {
			number := numberIn(request.Stream, event)
			if request.Backwards && newest == 0 {
				newest, cluster = number, e.client.history.latest()
			}
			// In the request, 0 would mean another start, or no limit.
			if !yield(decodeEvent(event)) || request.Limit == 1 || request.Backwards && number == 1 {
				return nil
			}
			request.From, request.FromTime, request.Limit = number+1, nil, predecessor(request.Limit)
			if request.Backwards {
				request.From = number - 1
			}
			if request.Stream != "" {
				request.LastPosition = event.Position
			}
		}
	}
	return checkNewest()
}

// checkHistory fails if a restore has lost this version or position of the given cluster.
func (e *Events) checkHistory(ctx context.Context, name string, number uint64, cluster string) error {
	request := &eventv1.ReadRequest{Stream: name, From: number, Backwards: true, Limit: 1}
	for _, err := range stream[*eventv1.ReadResponse](ctx, e.client, request, streamOptions{ends: true, cluster: cluster}) {
		if !errors.Is(err, ReasonTrimmed) && !errors.Is(err, ReasonStreamNotFound) {
			return err
		}
	}
	return nil
}

// Subscribe yields the events of a stream, or of all streams if the name is empty: first the retained ones,
// then new ones, until ctx ends. The stream need not exist yet. With [FromEnd], Subscribe itself asks for
// the end, so the loop gets all events that are appended after Subscribe has returned.
//
// It fails with [ReasonWrongIdentity] after a restore. For one stream, it fails with [ReasonTrimmed] if events
// were removed before it yielded them. Of all streams, it yields the events that are retained.
func (e *Events) Subscribe(ctx context.Context, name string, options ...ReadOption) iter.Seq2[RecordedEvent, error] {
	choices := readChoicesOf(options)
	var cluster string
	var err error
	switch {
	case choices.isLimited || choices.backwards:
		err = invalid("a subscription takes neither MaxEvents nor Backwards; leave its loop, or use Read")
	case choices.start.atEnd:
		var end uint64
		end, err = e.end(ctx, name)
		choices.start, cluster = From(end+1), e.client.history.latest()
	}
	return sequence(ctx, func(yield func(RecordedEvent) bool) error {
		if err != nil {
			return err
		}
		request := &eventv1.SubscribeRequest{
			Stream:   name,
			From:     choices.start.number,
			FromTime: choices.start.time,
			Filters:  encodeFilters(choices.filters),
		}
		for response, err := range stream[*eventv1.SubscribeResponse](ctx, e.client, request, streamOptions{cluster: cluster}) {
			if err != nil {
				return err
			}
			advanceSubscription(request, response.msg)
			for _, event := range response.msg.Events {
				if !yield(decodeEvent(event)) {
					return nil
				}
			}
		}
		return nil
	})
}

// advanceSubscription makes the request continue after the response.
func advanceSubscription(request *eventv1.SubscribeRequest, response *eventv1.SubscribeResponse) {
	if response.ClusterId != "" {
		request.ClusterId = response.ClusterId
	}
	var last *eventv1.RecordedEvent
	if count := len(response.Events); count > 0 {
		last = response.Events[count-1]
	}
	isOneStream := request.Stream != ""
	passed := max(response.Position, last.GetPosition())
	if isOneStream {
		passed = max(response.Version, last.GetVersion())
	}
	if isOneStream && (last != nil || response.CaughtUp) {
		request.LastPosition = max(response.Position, last.GetPosition())
	} else if passed >= request.From {
		request.LastPosition = 0 // A filter has passed over events whose positions are not known.
	}
	// A reader at the end of a stream has a position in it, even without events.
	if passed > 0 || isOneStream && response.CaughtUp {
		request.From, request.FromTime = max(request.From, passed+1), nil
	}
}

// end returns the last version of a stream, or the last position of all streams; 0 if there is none.
func (e *Events) end(ctx context.Context, name string) (uint64, error) {
	if name == "" {
		list, err := call[*eventv1.ListStreamsResponse](ctx, e.client, &eventv1.ListStreamsRequest{PageSize: 1})
		return list.GetLastPosition(), err
	}
	described, err := call[*eventv1.DescribeStreamResponse](ctx, e.client, &eventv1.DescribeStreamRequest{Stream: name})
	if errors.Is(err, ReasonStreamNotFound) {
		return 0, nil
	}
	return described.GetStream().GetVersion(), err
}

// numberIn returns the event's version in the named stream, or its position if the name is empty.
func numberIn(name string, event *eventv1.RecordedEvent) uint64 {
	if name == "" {
		return event.Position
	}
	return event.Version
}
