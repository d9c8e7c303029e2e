package quorate

import (
	"errors"
	"iter"
	"testing"
)

type poolSettings struct {
	Size int `json:"pool_size"`
	Name string
}

func TestAConfigKeepsItsLastValidValueAndReportsWhy(t *testing.T) {
	ctx, c := setup(t)
	name, failures, errEmpty := unique(t), make(chan error, 10), errors.New("the pool is empty")
	publish := func(format Format, content string) {
		_, err := c.Config.Publish(ctx, name, format, content)
		check(t, err)
	}
	options := ConfigOptions[poolSettings]{
		Default: func() poolSettings { return poolSettings{Size: 1, Name: "default"} },
		Validate: func(pool poolSettings) error {
			if pool.Size < 1 {
				return errEmpty
			}
			return nil
		},
		OnError: func(err error) { failures <- err },
	}
	_, err := LoadConfig(ctx, c, name, options)
	wantError(t, err, ReasonConfigNotFound)
	publish(FormatJSON, `{"pool_size": 2, "name": "given"}`)
	config, err := LoadConfig(ctx, c, name, options)
	check(t, err)
	next, stop := iter.Pull(config.Changes(ctx))
	defer stop()
	expectChange := func(want poolSettings) {
		t.Helper()
		got, _ := next()
		wantEqual(t, got, want)
	}
	expectFailure := func(want error) {
		t.Helper()
		select {
		case err := <-failures:
			wantError(t, err, want)
		case <-ctx.Done():
			t.Fatal("no error was reported")
		}
		wantError(t, config.Err(), want)
		wantEqual(t, config.Value(), poolSettings{2, "given"})
		wantEqual(t, config.Version(), 1)
	}
	expectChange(poolSettings{2, "given"})
	publish(FormatJSON, `{"pool_size": 0}`)
	expectFailure(errEmpty)
	publish(FormatJSON, `{"name": "partial", "pool_size": "many"}`)
	expectFailure(ReasonInvalidConfig)
	check(t, c.Config.Delete(ctx, name))
	expectFailure(ReasonConfigNotFound)
	publish(FormatTOML, "pool_size = 3")
	expectChange(poolSettings{3, "default"})
	check(t, config.Err())
	config.Close()
	_, isOpen := next()
	wantEqual(t, isOpen, false)
}

func TestAWatchOfADocumentFollowsARestore(t *testing.T) {
	ctx, c, cluster := setupAlone(t)
	config, err := LoadConfig(ctx, c, "motd", ConfigOptions[string]{Optional: true})
	check(t, err)
	next := pull(t, c.Config.Watch(ctx, "motd"))
	wantEqual(t, next(), Document{})
	backup := cluster.Backup()
	for version, content := range []string{"one", "two"} {
		_, err := c.Config.Publish(ctx, "motd", FormatText, content)
		check(t, err)
		wantEqual(t, next(), Document{uint64(version + 1), FormatText, content})
	}
	await := func(want string) {
		for value := range config.Changes(ctx) {
			if value == want {
				break
			}
		}
		wantEqual(t, config.Value(), want)
	}
	await("two")
	cluster.Restore(backup)
	wantEqual(t, next(), Document{})
	await("")
}
