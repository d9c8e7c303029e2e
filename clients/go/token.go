// The client's credential. It appears in no error and no log.

package quorate

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

const (
	tokenMaxAge = time.Second
	// How long calls and streams wait for a new JWT after the first refusal of the last one.
	tokenRenewalWait = 5 * time.Second
)

// credential is a token, with the file or function that is asked again for it.
type credential struct {
	source    func() (string, error)
	isFixed   bool
	createdAt time.Time

	mu        sync.Mutex
	text      string
	readAt    time.Time
	refusedAt time.Time // When a node first refused this text.
}

// newCredential returns nil if the options have no token.
func newCredential(o Options) (*credential, error) {
	t := &credential{source: o.TokenFunc, createdAt: time.Now()}
	switch {
	case o.Token != "" && o.TokenFile != "", o.TokenFunc != nil && o.Token+o.TokenFile != "":
		return nil, errors.New("set only one of Token, TokenFile and TokenFunc")
	case o.Token != "":
		t.source, t.isFixed = func() (string, error) { return o.Token, nil }, true
	case o.TokenFile != "":
		path, err := filepath.Abs(o.TokenFile)
		if err != nil {
			return nil, err
		}
		t.source = func() (string, error) { return readToken(path) }
	case o.TokenFunc == nil:
		return nil, nil
	}
	return t, t.read()
}

func readToken(path string) (string, error) {
	text, err := os.ReadFile(path)
	if failure := (*fs.PathError)(nil); errors.As(err, &failure) {
		// The path is omitted, because it may be a token that was given by mistake.
		err = fmt.Errorf("cannot read the token file: %w", failure.Err)
	}
	return string(text), err
}

func (t *credential) read() error {
	t.readAt = time.Now()
	text, err := t.source()
	if err != nil {
		return err
	}
	text = strings.TrimSpace(text)
	if text == "" || strings.ContainsFunc(text, func(r rune) bool { return r < '!' || r > '~' }) {
		return errors.New("the token is empty or malformed")
	}
	if text != t.text {
		t.text, t.refusedAt = text, time.Time{}
	}
	return nil
}

// current returns the token. The last one stays in use while its source fails.
func (t *credential) current() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if time.Since(t.readAt) >= tokenMaxAge {
		_ = t.read()
	}
	return t.text
}

func isJWT(token string) bool { return strings.Count(token, ".") == 2 }

// refused reports whether a refused token has been replaced or may be in a moment, and whether it is
// a JWT that its source may replace later.
func (t *credential) refused(sent string) (mayRetry, isRenewable bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	_ = t.read()
	isRenewable = !t.isFixed && isJWT(t.text)
	if t.text != sent {
		return true, isRenewable
	}
	if t.refusedAt.IsZero() {
		t.refusedAt = time.Now()
	}
	// A JWT that is wrong from the start is reported at once.
	wasValid := t.refusedAt.Sub(t.createdAt) >= tokenMaxAge
	return isRenewable && wasValid && time.Since(t.refusedAt) < tokenRenewalWait, isRenewable
}
