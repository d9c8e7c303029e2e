// Package quorate is the Go client of Quorate: keys, locks, elections, events, consumer groups,
// service discovery, configuration and SQL.
//
//	c, err := quorate.FromEnv()
//	if err != nil {
//		return err
//	}
//	defer c.Close()
//	lock, err := c.Locks.Acquire(ctx, "report")
//	if err != nil {
//		return err
//	}
//	defer lock.Release(ctx)
//	_, err = c.KV.Put(lock.Context(), "report/state", []byte("done"), quorate.RequireLock(lock))
//
// A call tries all nodes until its context ends or [Options.Timeout] passes, and takes effect at most once.
// A client has at most 512 calls in flight; further ones wait within that time.
// If it cannot find out whether a change has taken effect, its error matches [ErrUnknownOutcome].
// A refusal matches its [Reason], and [errors.As] gives the [*Error] with the facts.
//
// An option that a call does not take is a compile error, or else fails with [ReasonInvalidArgument].
// If a setting such as [TTL] is repeated, the last one counts.
//
// A stream is an iterator that continues at another node after a failure. An error is its last item, and
// the end of its context is such an error. Leaving the loop closes the stream.
package quorate

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"time"
)

// Options are the settings of a client. Only Endpoints is required.
type Options struct {
	// Endpoints has the nodes as HOST:PORT. List all of them: the client learns only of leaders.
	Endpoints []string
	// TLS turns TLS on. For nodes that require a client certificate, set its Certificates.
	TLS *tls.Config
	// TLSFiles turns TLS on too, with certificates that can be rotated. They replace those of TLS.
	TLSFiles TLSFiles
	// Token is a token or a JWT. It needs TLS, except on loopback. Set at most one source of tokens.
	Token string
	// TokenFile is a file with the token. It is read again each second, and after each refusal.
	TokenFile string
	// TokenFunc returns the current token, and is called as often. It must not block.
	// While it fails, the last token stays in use.
	TokenFunc func() (string, error)
	// Timeout limits each call with its retries, even if its context allows more; 5 s by default.
	// A wait for a lock or for events is added to it.
	Timeout time.Duration
	// ReconnectTimeout is how long streams, consumers and waits for a lock outlast an outage.
	// By default there is no limit.
	ReconnectTimeout time.Duration
	// Logger receives what happens in the background; by default [slog.Default].
	Logger *slog.Logger
}

// Client is a client of one cluster. Goroutines can share it.
type Client struct {
	// KV reads, writes and watches keys.
	KV *KV
	// Locks grants locks and semaphores.
	Locks *Locks
	// Sessions opens sessions.
	Sessions *Sessions
	// Elections enters and observes elections.
	Elections *Elections
	// Events appends, reads and subscribes to events.
	Events *Events
	// Groups creates consumer groups, and consumes their events.
	Groups *Groups
	// Discovery registers and finds the instances of services.
	Discovery *Discovery
	// Config stores configuration documents; see also [LoadConfig].
	Config *Documents
	// SQL runs statements, and reads materialized views.
	SQL *SQL

	*connection
	history *history
}

// connection is what a client shares with its views.
type connection struct {
	nodes            *nodes
	renewals         *renewals
	inFlight         chan struct{} // Has an element for each call in flight.
	leases           leases
	ids              requestIDs
	log              *slog.Logger
	timeout          time.Duration
	reconnectTimeout time.Duration

	// Close ends closing, waits for the tasks, which may still make calls, and then ends closed.
	closing, closed context.Context
	close           func()
	tasks           sync.WaitGroup
	entry           sync.Mutex
}

// New returns a client, which connects at its first call. It fails only if an option is wrong.
// It ignores the environment; see [FromEnv].
func New(o Options) (*Client, error) {
	if len(o.Endpoints) == 0 {
		return nil, errors.New("there are no endpoints; set Options.Endpoints")
	}
	if o.Timeout < 0 || o.Timeout > forever/2 || o.ReconnectTimeout < 0 {
		return nil, errors.New("Timeout and ReconnectTimeout must not be negative, and Timeout is at most 50 years")
	}
	token, err := newCredential(o)
	if err != nil {
		return nil, err
	}
	log := cmp.Or(o.Logger, slog.Default())
	security, err := newSecurity(o, log)
	if err != nil {
		return nil, err
	}
	closing, beginClose := context.WithCancelCause(context.Background())
	closed, endClose := context.WithCancelCause(context.Background())
	c := &connection{
		nodes:            &nodes{closed: closed, tls: security, token: token, changed: make(chan struct{})},
		inFlight:         make(chan struct{}, callsMax),
		log:              log,
		timeout:          cmp.Or(o.Timeout, 5*time.Second),
		reconnectTimeout: min(cmp.Or(o.ReconnectTimeout, forever), forever),
		closing:          closing,
		closed:           closed,
	}
	c.renewals = &renewals{nodes: c.nodes, queued: make(chan struct{}, 1), patience: 1}
	c.close = sync.OnceFunc(func() {
		c.entry.Lock()
		beginClose(ErrClosed)
		c.entry.Unlock()
		c.tasks.Wait()
		endClose(ErrClosed)
		c.nodes.disconnect()
	})
	for _, endpoint := range o.Endpoints {
		if err := c.nodes.add(endpoint); err != nil {
			c.close()
			return nil, err
		}
	}
	return c.view(&history{}), nil
}

func (conn *connection) view(h *history) *Client {
	c := &Client{connection: conn, history: h}
	c.KV, c.Locks, c.Sessions, c.Elections = &KV{c}, &Locks{c}, &Sessions{c}, &Elections{c}
	c.Events, c.Groups, c.Discovery, c.Config, c.SQL = &Events{c}, &Groups{c}, &Discovery{c}, &Documents{c}, &SQL{c}
	return c
}

// enter begins a task that Close waits for, unless the client is closing. The task must end soon after
// closing does, and call tasks.Done.
func (conn *connection) enter() bool {
	conn.entry.Lock()
	defer conn.entry.Unlock()
	if conn.closing.Err() != nil {
		return false
	}
	conn.tasks.Add(1)
	return true
}

// Close releases the client's locks, sessions and registrations, ends its streams and calls with
// [ErrClosed], and disconnects. Stop the work under a lock first. What it cannot release within
// [Options.Timeout] expires. It always returns nil.
func (c *Client) Close() error {
	c.close()
	return nil
}

// ClusterID returns the id of the cluster that the client's versions and positions come from, or ""
// before the first response. Store it with such a number, and pass it to [Client.WithClusterID].
// After a restore it has several ids, separated by commas.
func (c *Client) ClusterID() string { return c.history.ids() }

// WithClusterID returns the same client for versions and positions that come from this cluster, such as
// stored ones. A call with a number that a restore has lost since fails with [ReasonWrongIdentity].
// Closing one client closes both.
func (c *Client) WithClusterID(id string) *Client {
	if id == "" || strings.ContainsFunc(id, func(r rune) bool { return r < ' ' || r > '~' }) {
		id = unknownCluster
	}
	return c.view(&history{clusters: strings.Split(id, ",")})
}

// AcceptRestore declares that the program keeps no version or position from before a restore any more.
// The client then accepts all numbers of the cluster that has responded last, even those that it has not read.
func (c *Client) AcceptRestore() { c.history.accept() }
