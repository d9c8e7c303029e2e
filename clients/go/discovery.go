// Service discovery: keeping an instance registered, and finding the instances of a service.

package quorate

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	discoveryv1 "quorate.example/client/pb/discovery/v1"
	sessionv1 "quorate.example/client/pb/session/v1"
)

const instanceTTLDefault = 10 * time.Second

// Discovery registers and finds the instances of services. It is [Client.Discovery].
type Discovery struct{ client *Client }

// Health is the result of an instance's checks, or the state that takes precedence over them.
type Health = discoveryv1.Health

// Only instances that are passing or warning should get new calls.
const (
	HealthPassing     = discoveryv1.Health_HEALTH_PASSING
	HealthWarning     = discoveryv1.Health_HEALTH_WARNING
	HealthCritical    = discoveryv1.Health_HEALTH_CRITICAL
	HealthDraining    = discoveryv1.Health_HEALTH_DRAINING
	HealthMaintenance = discoveryv1.Health_HEALTH_MAINTENANCE
)

// An Instance is a running instance of a service.
type Instance struct {
	// ID is unique in the service.
	ID string
	// Address is HOST:PORT.
	Address string
	// Health decides whether it should get calls.
	Health Health
	// Zone, Version, Weight and Metadata are as in [RegisterOptions].
	Zone, Version string
	Weight        uint32
	Metadata      map[string]string
}

// RegisterOptions describe an instance. All are optional.
type RegisterOptions struct {
	// ID has at most 256 bytes; by default the cluster chooses one. An instance with the same id is replaced.
	ID string
	// TTL is how long the instance outlasts its process: 1 s to 24 h, by default 10 s.
	TTL time.Duration
	// Session binds the instance to a session, in place of a TTL. The instance ends with it.
	Session *Session
	// Zone and Version are labels for clients.
	Zone, Version string
	// Weight is the instance's share in load balancing: 1 to 65,535, by default 1.
	Weight uint32
	// Metadata has at most 64 entries and 16 KiB.
	Metadata map[string]string
	// Probe lets the nodes check the instance, which is critical until it has passed.
	Probe *discoveryv1.Probe
	// RequestID repeats a registration with an unknown outcome; see [RequestID].
	RequestID string
}

// A Registration renews an instance, and registers it again if it has expired or was removed.
// If another process has registered the same id, it stays out until that one has left. Goroutines can share it.
type Registration struct {
	client      *Client
	session     *Session
	service, id string
	stop        context.CancelFunc
	stopped     chan struct{} // Closed once the renewals have ended.
	ending      sync.Once
	closeErr    error

	// A slot keeps a repeated registration from overwriting a newer state, and guards request.
	slot    chan struct{}
	request *discoveryv1.RegisterRequest
	number  uint64 // The registration's id, which a repetition keeps.

	mu  sync.Mutex
	err error
}

// Register keeps an instance at HOST:PORT registered until [Registration.Close] or [Client.Close].
// ctx limits only the first registration. After [ErrUnknownOutcome], an instance may exist until its TTL ends.
// One in a session is removed in the background, unless the request has its own id.
func (d *Discovery) Register(ctx context.Context, service, address string, options RegisterOptions) (*Registration, error) {
	c := d.client
	request := &discoveryv1.RegisterRequest{
		Service:    service,
		Address:    address,
		InstanceId: options.ID,
		Ttl:        durationpb.New(cmp.Or(options.TTL, instanceTTLDefault)),
		Zone:       options.Zone,
		Version:    options.Version,
		Weight:     options.Weight,
		Metadata:   maps.Clone(options.Metadata),
		Probe:      proto.CloneOf(options.Probe),
		RequestId:  asUUID(options.RequestID),
	}
	if options.Session != nil {
		request.SessionId, request.Ttl = options.Session.id, nil
	}
	if !c.enter() {
		return nil, interrupted(c.closing)
	}
	first, cancel := endWith(ctx, c.closing)
	defer cancel()
	sent := time.Now()
	response, err := call[*discoveryv1.RegisterResponse](first, c, request)
	if options.Session != nil && options.RequestID == "" && errors.Is(err, ErrUnknownOutcome) {
		go func() {
			defer c.tasks.Done()
			_ = release(context.WithoutCancel(ctx), options.Session, func(ctx context.Context) error { return d.withdraw(ctx, request) })
		}()
		return nil, withoutID(err)
	} else if err != nil {
		c.tasks.Done()
		return nil, err
	}
	// A later registration is another change, and needs another request id.
	request.InstanceId, request.RegistrationId, request.RequestId = response.InstanceId, response.RegistrationId, ""
	r := &Registration{
		client: c, session: options.Session, service: service, id: response.InstanceId, number: response.RegistrationId,
		request: request, slot: make(chan struct{}, 1), stopped: make(chan struct{}),
	}
	detached := context.WithoutCancel(ctx)
	ctx, r.stop = endWith(detached, c.closing)
	go func() {
		defer c.tasks.Done()
		keepRenewing(ctx, sent, response.Ttl.AsDuration(), r.renew, r.renewed)
		close(r.stopped)
		if c.closing.Err() != nil {
			_ = r.Close(detached)
		}
	}()
	return r, nil
}

// withdraw ends an instance that a failed request may have registered. The same id gets it again.
func (d *Discovery) withdraw(ctx context.Context, request *discoveryv1.RegisterRequest) error {
	registered, err := call[*discoveryv1.RegisterResponse](ctx, d.client, request)
	if err == nil {
		_, err = call[*discoveryv1.DeregisterResponse](ctx, d.client, &discoveryv1.DeregisterRequest{
			Service: request.Service, InstanceId: registered.InstanceId, RegistrationId: registered.RegistrationId,
		})
	}
	return err
}

// ID returns the instance's id.
func (r *Registration) ID() string { return r.id }

// Err returns why the last renewal failed, such as [ReasonInstanceReplaced], or nil.
func (r *Registration) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.err
}

// SetDraining sets whether the instance refuses new calls. Even if the call fails, a repeated registration has this state.
func (r *Registration) SetDraining(ctx context.Context, draining bool, options ...ChangeOption) error {
	state := discoveryv1.InstanceState_INSTANCE_STATE_SERVING
	if draining {
		state = discoveryv1.InstanceState_INSTANCE_STATE_DRAINING
	}
	return r.change(ctx, func() error {
		r.request.State = state
		request := &discoveryv1.SetInstanceStateRequest{
			Service: r.service, InstanceId: r.id, RegistrationId: r.number, State: state, RequestId: chosenID(options),
		}
		_, err := call[*discoveryv1.SetInstanceStateResponse](ctx, r.client, request)
		return err
	})
}

// SetHealth reports that an instance without a probe is passing, warning or critical. The detail has at most 256 bytes.
func (r *Registration) SetHealth(ctx context.Context, health Health, detail string, options ...ChangeOption) error {
	return r.change(ctx, func() error {
		request := &discoveryv1.SetInstanceHealthRequest{
			Service: r.service, InstanceId: r.id, RegistrationId: r.number, Health: health, Detail: detail, RequestId: chosenID(options),
		}
		_, err := call[*discoveryv1.SetInstanceHealthResponse](ctx, r.client, request)
		if !errors.Is(err, ReasonInvalidArgument) {
			r.request.Health = health
		}
		return err
	})
}

// Close stops the renewals and removes the instance. If that fails, the instance expires after its TTL.
// Further calls return the same result. Like [Lock.Release], it continues even if ctx has ended.
func (r *Registration) Close(ctx context.Context) error {
	r.ending.Do(func() {
		if r.client.enter() {
			defer r.client.tasks.Done()
		}
		r.stop()
		<-r.stopped
		r.closeErr = withoutID(release(context.WithoutCancel(ctx), r.session, r.deregister))
	})
	return r.closeErr
}

func (r *Registration) change(ctx context.Context, apply func() error) error {
	select {
	case r.slot <- struct{}{}:
		defer func() { <-r.slot }()
		return apply()
	case <-ctx.Done():
		return interrupted(ctx)
	}
}

func (r *Registration) renew(ctx context.Context, ttl time.Duration) (time.Duration, error) {
	instance := &discoveryv1.RenewRequest{Service: r.service, InstanceId: r.id, RegistrationId: r.number}
	ttl, err := r.client.renewals.renew(ctx, &sessionv1.KeepAliveRequest{Instance: instance}, ttl)
	if !errors.Is(err, ReasonInstanceNotFound) {
		return ttl, err
	}
	r.client.log.Warn("registering an instance again", "service", r.service, "instance", r.id)
	var registered *discoveryv1.RegisterResponse
	err = r.change(ctx, func() (err error) {
		registered, err = Call[*discoveryv1.RegisterResponse](ctx, r.client, r.request)
		return err
	})
	return registered.GetTtl().AsDuration(), err
}

func (r *Registration) renewed(_ time.Time, _ time.Duration, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil && (r.err == nil || asError(r.err).Reason != asError(err).Reason) {
		r.client.log.Warn("renewing an instance failed", "service", r.service, "instance", r.id, "error", err)
	}
	r.err = withoutID(err)
}

func (r *Registration) deregister(ctx context.Context) error {
	request := &discoveryv1.DeregisterRequest{Service: r.service, InstanceId: r.id, RegistrationId: r.number}
	if _, err := call[*discoveryv1.DeregisterResponse](ctx, r.client, request); err != nil && !asError(err).isGone() {
		return err
	}
	return nil
}

// Resolve returns the instances of a service that have one of these healths, ordered by id. By default
// it returns those that should get calls. An unknown service has none.
func (d *Discovery) Resolve(ctx context.Context, service string, health ...Health) ([]Instance, error) {
	request := &discoveryv1.ResolveRequest{Service: service, Health: wantedHealth(health)}
	var instances []Instance
	for {
		page, err := call[*discoveryv1.ResolveResponse](ctx, d.client, request)
		if err != nil {
			return nil, err
		}
		for _, instance := range page.Instances {
			instances = append(instances, decodeInstance(instance))
		}
		if request.PageToken = page.NextPageToken; request.PageToken == "" {
			return instances, nil
		}
	}
}

// Watch yields the result of [Discovery.Resolve] at once and after each change, until ctx ends.
// Successive results share the instances' Metadata, so do not modify that.
func (d *Discovery) Watch(ctx context.Context, service string, health ...Health) iter.Seq2[[]Instance, error] {
	health = wantedHealth(health)
	return sequence(ctx, func(yield func([]Instance) bool) error {
		if service == "" {
			return invalid("the name of the service is empty")
		}
		var known, last map[string]Instance
		var isComplete bool
		request := &discoveryv1.WatchRequest{Service: service}
		for response, err := range stream[*discoveryv1.WatchResponse](ctx, d.client, request, streamOptions{hasSnapshot: true}) {
			if err != nil {
				return err
			}
			if response.first {
				known, isComplete = map[string]Instance{}, false
			}
			for _, event := range response.msg.Events {
				delete(known, event.Instance.InstanceId)
				if event.Kind == discoveryv1.InstanceEvent_KIND_REGISTERED && slices.Contains(health, event.Instance.Health) {
					known[event.Instance.InstanceId] = decodeInstance(event.Instance)
				}
			}
			if isComplete = isComplete || response.msg.CaughtUp; !isComplete || reflect.DeepEqual(known, last) {
				continue
			}
			last = maps.Clone(known)
			if !yield(slices.SortedFunc(maps.Values(known), func(a, b Instance) int { return cmp.Compare(a.ID, b.ID) })) {
				break
			}
		}
		return nil
	})
}

func wantedHealth(health []Health) []Health {
	if len(health) == 0 {
		return []Health{HealthPassing, HealthWarning}
	}
	return health
}

func decodeInstance(instance *discoveryv1.Instance) Instance {
	return Instance{
		ID:       instance.InstanceId,
		Address:  instance.Address,
		Health:   instance.Health,
		Zone:     instance.Zone,
		Version:  instance.Version,
		Weight:   instance.Weight,
		Metadata: instance.Metadata,
	}
}
