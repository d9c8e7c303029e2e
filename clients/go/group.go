// Consumer groups and their parked events. The consumer is in group_consume.go.

package quorate

import (
	"context"
	"errors"
	"iter"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	groupv1 "quorate.example/client/pb/group/v1"
)

// Groups gives each event to one consumer of a group, and again until it is acknowledged. It is
// [Client.Groups]. All methods but Create and Declare fail with [ReasonGroupNotFound] if the group does not exist.
type Groups struct{ client *Client }

// A Strategy is how a group distributes its events.
type Strategy int32

const (
	// RoundRobin gives events to the consumers as they ask, so they may be processed in any order. It is the default.
	RoundRobin = Strategy(groupv1.Strategy_STRATEGY_ROUND_ROBIN)
	// OrderedByStream delivers an event once the previous one of its stream is settled or parked.
	OrderedByStream = Strategy(groupv1.Strategy_STRATEGY_ORDERED_BY_STREAM)
	// OrderedByKey delivers an event once the previous one with its key is settled or parked.
	OrderedByKey = Strategy(groupv1.Strategy_STRATEGY_ORDERED_BY_KEY)
	// SingleConsumer gives all events to one consumer, until that is silent for the group's AckTimeout.
	SingleConsumer = Strategy(groupv1.Strategy_STRATEGY_SINGLE_CONSUMER)
)

// GroupOptions are the settings of a new group. The zero value consumes all streams from their first events.
type GroupOptions struct {
	// Stream is the stream to consume; empty means all streams.
	Stream string
	// Filters select the events that match one of them; none selects all.
	Filters []Filter
	// Start is the first event. It has no effect on a group that exists.
	Start Start
	// Strategy is how the events are distributed.
	Strategy Strategy
	// AckTimeout is how long a silent consumer keeps an event: 1 s to 24 h, by default 30 s.
	AckTimeout time.Duration
	// MaxAttempts is the number of failed deliveries after which an event is parked; by default 10.
	MaxAttempts uint32
	// RequestID repeats a creation with an unknown outcome; see [RequestID].
	RequestID string
}

// A Delivery is an event that a group has given to a consumer.
type Delivery struct {
	RecordedEvent
	// Attempt counts the event's deliveries, from 1.
	Attempt uint32
	// Reason is why the last attempt failed; it may be empty.
	Reason string
}

// Create creates a group. It succeeds without a change if the group exists with these settings, and fails with
// [ReasonGroupExists] if it has others. A zero AckTimeout or MaxAttempts matches any.
func (g *Groups) Create(ctx context.Context, group string, options GroupOptions) error {
	request := &groupv1.CreateRequest{
		Group: &groupv1.Group{
			Name:        group,
			Stream:      options.Stream,
			Filters:     encodeFilters(options.Filters),
			Strategy:    groupv1.Strategy(options.Strategy),
			MaxAttempts: options.MaxAttempts,
		},
		From:      options.Start.number,
		FromEnd:   options.Start.atEnd,
		FromTime:  options.Start.time,
		RequestId: asUUID(options.RequestID),
	}
	if options.AckTimeout != 0 {
		request.Group.AckTimeout = durationpb.New(options.AckTimeout)
	}
	_, err := call[*groupv1.CreateResponse](ctx, g.client, request)
	return err
}

// Declare creates a group, or gives an existing one this AckTimeout and MaxAttempts. Call it at each start of a
// worker. The group keeps its position, and the settings that are zero. A change needs the right to administer it.
// Declare fails with [ReasonGroupExists] if the group has another stream, other filters or another strategy.
func (g *Groups) Declare(ctx context.Context, group string, options GroupOptions) error {
	if err := g.Create(ctx, group, options); !errors.Is(err, ReasonGroupExists) {
		return err
	}
	update := &groupv1.UpdateRequest{Group: group, MaxAttempts: options.MaxAttempts}
	if options.AckTimeout != 0 {
		update.AckTimeout = durationpb.New(options.AckTimeout)
	}
	// Without those two, it fails if the group differs in anything else.
	options.AckTimeout, options.MaxAttempts = 0, 0
	if err := g.Create(ctx, group, options); err != nil {
		return err
	}
	_, err := call[*groupv1.UpdateResponse](ctx, g.client, update)
	return err
}

// Describe returns the group's settings, its lag, and the numbers of its open and parked events.
func (g *Groups) Describe(ctx context.Context, group string) (*groupv1.Progress, error) {
	response, err := call[*groupv1.DescribeResponse](ctx, g.client, &groupv1.DescribeRequest{Group: group})
	return response.GetProgress(), err
}

// Delete deletes a group. Its events stay in their streams.
func (g *Groups) Delete(ctx context.Context, group string, options ...ChangeOption) error {
	_, err := call[*groupv1.DeleteResponse](ctx, g.client, &groupv1.DeleteRequest{Group: group, RequestId: chosenID(options)})
	return err
}

// Parked yields the parked events in the order of their positions. An error ends the iteration.
func (g *Groups) Parked(ctx context.Context, group string) iter.Seq2[Delivery, error] {
	return sequence(ctx, func(yield func(Delivery) bool) error {
		for after := uint64(0); ; {
			page, err := call[*groupv1.ListParkedResponse](ctx, g.client, &groupv1.ListParkedRequest{Group: group, After: after})
			if err != nil {
				return err
			}
			for _, parked := range page.Parked {
				if !yield(decodeDelivery(parked)) {
					return nil
				}
			}
			if after = page.NextAfter; after == 0 {
				return nil
			}
		}
	})
}

// Replay delivers up to 1,000 parked events again, with all attempts. It ignores events that are not parked.
func (g *Groups) Replay(ctx context.Context, group string, positions []uint64, options ...ChangeOption) error {
	// To the cluster, no position means the first 1,000.
	if len(positions) == 0 {
		return nil
	}
	request := &groupv1.SettleParkedRequest{
		Group: group, Positions: positions, Action: groupv1.ParkedAction_PARKED_ACTION_REPLAY, RequestId: chosenID(options),
	}
	_, err := call[*groupv1.SettleParkedResponse](ctx, g.client, request)
	return err
}

func decodeDelivery(delivery *groupv1.Delivery) Delivery {
	return Delivery{RecordedEvent: decodeEvent(delivery.Event), Attempt: delivery.Attempt, Reason: delivery.Reason}
}
