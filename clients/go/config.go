// Configuration documents, and a typed value that follows one. An invalid version never replaces a valid one.

package quorate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"reflect"
	"sync"
	"time"

	"github.com/BurntSushi/toml"
	"google.golang.org/grpc/codes"

	configv1 "quorate.example/client/pb/config/v1"
)

const configPause = time.Second

// Documents stores configuration documents. It is [Client.Config]. [LoadConfig] follows one as a typed value.
type Documents struct{ client *Client }

// Format is the syntax of a document.
type Format = configv1.Format

// The cluster refuses a document that does not have the syntax of its format.
const (
	FormatJSON = configv1.Format_FORMAT_JSON
	FormatTOML = configv1.Format_FORMAT_TOML
	FormatYAML = configv1.Format_FORMAT_YAML
	FormatText = configv1.Format_FORMAT_TEXT
)

// A Document is one version of a configuration document.
type Document struct {
	// Version counts from 1. In a watch it is 0 while the document does not exist.
	Version uint64
	// Format is the syntax of Content.
	Format Format
	// Content is the text as it was published.
	Content string
}

// Publish stores a text of at most 512 KiB as the next version of a document, and returns that version.
// It fails with [ReasonInvalidConfig] if the text does not parse or violates the document's schema.
func (d *Documents) Publish(ctx context.Context, name string, format Format, content string, options ...ChangeOption) (uint64, error) {
	request := &configv1.PublishRequest{Name: name, Format: format, Content: content, RequestId: chosenID(options)}
	response, err := call[*configv1.PublishResponse](ctx, d.client, request)
	return response.GetVersion(), err
}

// Get returns the newest version of a document, or fails with [ReasonConfigNotFound].
func (d *Documents) Get(ctx context.Context, name string) (Document, error) {
	response, err := call[*configv1.GetResponse](ctx, d.client, &configv1.GetRequest{Name: name})
	return decodeDocument(response.GetDocument()), err
}

// Delete deletes a document with its history, or fails with [ReasonConfigNotFound].
func (d *Documents) Delete(ctx context.Context, name string, options ...ChangeOption) error {
	_, err := call[*configv1.DeleteResponse](ctx, d.client, &configv1.DeleteRequest{Name: name, RequestId: chosenID(options)})
	return err
}

// Watch yields the current version of a document, then each new one, until ctx ends. It yields the zero
// Document while there is none. After an interruption it continues with the newest version.
func (d *Documents) Watch(ctx context.Context, name string) iter.Seq2[Document, error] {
	return sequence(ctx, func(yield func(Document) bool) error {
		var current Document
		var last *Document
		var isComplete bool
		report := func() bool {
			if last != nil && *last == current {
				return true
			}
			reported := current
			last = &reported
			return yield(current)
		}
		request := &configv1.WatchRequest{Name: name}
		for response, err := range stream[*configv1.WatchResponse](ctx, d.client, request, streamOptions{hasSnapshot: true}) {
			if err != nil {
				return err
			}
			if response.first {
				current, isComplete = Document{}, false
			}
			for _, event := range response.msg.Events {
				if current = decodeDocument(event.Document); event.Deleted {
					current = Document{}
				}
				// Until the node has caught up, it may report older versions than the reader has.
				if isComplete && !report() {
					return nil
				}
			}
			if isComplete = isComplete || response.msg.CaughtUp; isComplete && !report() {
				return nil
			}
		}
		return nil
	})
}

func decodeDocument(document *configv1.Document) Document {
	return Document{Version: document.GetVersion(), Format: document.GetFormat(), Content: document.GetContent()}
}

// ConfigOptions are the settings of [LoadConfig]. All are optional. The functions never run concurrently.
type ConfigOptions[T any] struct {
	// Default returns a new value into which each version is decoded, so that omitted fields keep their defaults.
	Default func() T
	// Optional accepts a missing document, and uses the default value for it.
	Optional bool
	// Unmarshal decodes a document. By default, JSON and TOML are decoded by the rules and tags of
	// [encoding/json], and any format fits a T that is a string. YAML needs this function.
	// The key max_conns also sets a field MaxConns, toml tags count too, and a [time.Duration] accepts "5s".
	Unmarshal func(content []byte, target any) error
	// Validate rejects a value by returning an error.
	Validate func(T) error
	// OnError receives each new [Config.Err]. By default, the error is logged. It must not call [Config.Close].
	OnError func(error)
}

// Config is a value that follows a document. Goroutines can share it.
type Config[T any] struct {
	client  *Client
	name    string
	options ConfigOptions[T]
	stop    context.CancelFunc
	stopped chan struct{}

	mu       sync.Mutex
	value    T
	document Document
	err      error
	changed  chan struct{} // Closed and replaced when value is.
}

// LoadConfig reads a document as a T, and reloads it until [Config.Close] or [Client.Close]. ctx limits only the
// first read, which fails with [ReasonConfigNotFound] or [ReasonInvalidConfig] if there is no valid value.
// If a later version is invalid or the document is deleted, the last valid value stays.
func LoadConfig[T any](ctx context.Context, c *Client, name string, options ConfigOptions[T]) (*Config[T], error) {
	document, err := c.Config.Get(ctx, name)
	if err != nil && !errors.Is(err, ReasonConfigNotFound) {
		return nil, err
	}
	config := &Config[T]{client: c, name: name, options: options, document: document, stopped: make(chan struct{}), changed: make(chan struct{})}
	if config.value, err = config.decode(document); err != nil {
		return nil, err
	}
	ctx, config.stop = endWith(context.WithoutCancel(ctx), c.closing)
	go config.follow(ctx)
	return config, nil
}

// Value returns the newest valid value. Get it once for each request, so that all fields are of one version.
// All callers share its maps, slices and pointers, so do not modify them.
func (c *Config[T]) Value() T {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.value
}

// Version returns the version of the document behind the value; 0 if there is none.
func (c *Config[T]) Version() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.document.Version
}

// Err returns why the newest version was rejected or cannot be read, or nil. An outage counts only after
// [Options.ReconnectTimeout].
func (c *Config[T]) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// Changes yields the current value, then each new one, until ctx ends or the config is closed.
// A slow reader gets the newest.
func (c *Config[T]) Changes(ctx context.Context) iter.Seq[T] {
	return func(yield func(T) bool) {
		for ctx.Err() == nil {
			c.mu.Lock()
			value, changed := c.value, c.changed
			c.mu.Unlock()
			if !yield(value) {
				return
			}
			select {
			case <-changed:
			case <-ctx.Done():
			case <-c.stopped:
				return
			}
		}
	}
}

// Close stops the reloading. The last value stays available.
func (c *Config[T]) Close() {
	c.stop()
	<-c.stopped
}

func (c *Config[T]) follow(ctx context.Context) {
	defer close(c.stopped)
	for {
		for document, err := range c.client.Config.Watch(ctx, c.name) {
			if ctx.Err() != nil {
				return
			}
			if err == nil {
				err = c.accept(document)
			}
			c.report(err)
		}
		if !sleep(ctx, configPause) {
			return
		}
	}
}

func (c *Config[T]) accept(document Document) error {
	// Only this goroutine writes the document.
	if document == c.document {
		return nil
	}
	value, err := c.decode(document)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.value, c.document, c.err = value, document, nil
	close(c.changed)
	c.changed = make(chan struct{})
	return nil
}

func (c *Config[T]) report(err error) {
	c.mu.Lock()
	isNew := err != nil && (c.err == nil || c.err.Error() != err.Error())
	c.err = err
	c.mu.Unlock()
	if isNew && c.options.OnError != nil {
		c.options.OnError(err)
	} else if isNew {
		c.client.log.Warn("keeping the last valid configuration", "document", c.name, "error", err)
	}
}

func (c *Config[T]) decode(document Document) (value T, err error) {
	if document.Version == 0 && !c.options.Optional {
		message := fmt.Sprintf("document %q does not exist; publish it, or set Optional", c.name)
		return value, &Error{Code: codes.NotFound, Reason: ReasonConfigNotFound, Message: message}
	}
	if c.options.Default != nil {
		value = c.options.Default()
	}
	label := "the default"
	if document.Version > 0 {
		label, err = fmt.Sprint("version ", document.Version), c.unmarshal(document, &value)
	}
	if err == nil && c.options.Validate != nil {
		err = c.options.Validate(value)
	}
	if err != nil {
		message := fmt.Sprintf("%s of document %q is invalid: %v", label, c.name, err)
		return value, &Error{Code: codes.InvalidArgument, Reason: ReasonInvalidConfig, Message: message, cause: err}
	}
	return value, nil
}

func (c *Config[T]) unmarshal(document Document, target any) error {
	content := []byte(document.Content)
	text, isText := target.(*string)
	switch {
	case c.options.Unmarshal != nil:
		return c.options.Unmarshal(content, target)
	case isText:
		*text = document.Content
		return nil
	case document.Format == FormatTOML:
		// Through JSON, one set of tags serves both formats.
		var table map[string]any
		err := toml.Unmarshal(content, &table)
		if err == nil {
			content, err = json.Marshal(table)
		}
		if err != nil {
			return err
		}
	case document.Format != FormatJSON:
		return fmt.Errorf("it has %v; set ConfigOptions.Unmarshal", document.Format)
	}
	return json.Unmarshal(adaptJSON(content, reflect.TypeOf(target)), target)
}
