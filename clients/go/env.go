// Finds the endpoints, certificates and token as the command line does (docs/reference/settings.md).

package quorate

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/BurntSushi/toml"
)

const defaultEndpoints = "127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403"

var clientKeys = []string{
	"endpoints", "timeout", "reconnect_timeout", "tls_ca", "tls_client_cert", "tls_client_key", "token_file", "output",
}

// FromEnv returns a client with the options of [OptionsFromEnv].
func FromEnv() (*Client, error) {
	o, err := OptionsFromEnv()
	if err != nil {
		return nil, err
	}
	return New(o)
}

// OptionsFromEnv reads the settings of the command line: QUORATE_ENDPOINTS, QUORATE_TIMEOUT,
// QUORATE_RECONNECT_TIMEOUT, QUORATE_TLS_CA, QUORATE_TLS_CLIENT_CERT, QUORATE_TLS_CLIENT_KEY, and
// QUORATE_TOKEN_FILE or else QUORATE_TOKEN. Without its variable, a setting comes from [client] in the
// file that QUORATE_CONFIG names. Without endpoints, it uses the cluster of `quorate up` in
// ./quorate-data, or else the ports 7401 to 7403 on loopback.
func OptionsFromEnv() (o Options, err error) {
	file, err := readSettings(os.Getenv("QUORATE_CONFIG"))
	if err != nil {
		return o, err
	}
	setting := func(key string) string { return cmp.Or(os.Getenv("QUORATE_"+strings.ToUpper(key)), file[key]) }
	endpoints, ca, tokenFile := setting("endpoints"), setting("tls_ca"), file["token_file"]
	if path := fileOfUp("endpoints"); endpoints == "" && path != "" {
		text, err := os.ReadFile(path)
		if err != nil {
			return o, err
		}
		endpoints, ca, tokenFile = string(text), cmp.Or(ca, fileOfUp("ca.pem")), cmp.Or(tokenFile, fileOfUp("admin.token"))
	}
	o.Endpoints = strings.Fields(strings.ReplaceAll(cmp.Or(endpoints, defaultEndpoints), ",", " "))
	if o.TokenFile = os.Getenv("QUORATE_TOKEN_FILE"); o.TokenFile == "" {
		var isSet bool
		if o.Token, isSet = os.LookupEnv("QUORATE_TOKEN"); !isSet {
			o.TokenFile = tokenFile
		}
	}
	if o.Timeout, err = parseSpan("timeout", setting("timeout")); err != nil {
		return o, err
	}
	if o.ReconnectTimeout, err = parseSpan("reconnect_timeout", setting("reconnect_timeout")); err != nil {
		return o, err
	}
	o.TLSFiles = TLSFiles{CA: ca, Cert: setting("tls_client_cert"), Key: setting("tls_client_key")}
	return o, nil
}

// fileOfUp returns the path of a file that `quorate up` has written, or "".
func fileOfUp(name string) string {
	path := filepath.Join("quorate-data", name)
	if _, err := os.Stat(path); err != nil {
		return ""
	}
	return path
}

// readSettings returns the section [client] in the notation of the variables.
func readSettings(path string) (map[string]string, error) {
	if path == "" {
		return nil, nil
	}
	var file struct{ Client map[string]any }
	if _, err := toml.DecodeFile(path, &file); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	settings := map[string]string{}
	for key, value := range file.Client {
		if !slices.Contains(clientKeys, key) {
			return nil, fmt.Errorf("%s: unknown key %q in [client]", path, key)
		}
		list, isList := value.([]any)
		if !isList {
			settings[key] = fmt.Sprint(value)
		}
		for _, item := range list {
			settings[key] += fmt.Sprint(item, ",")
		}
	}
	return settings, nil
}

// parseSpan reads Go's durations, days such as 2d, and plain seconds. Only an empty text gives 0.
func parseSpan(key, text string) (time.Duration, error) {
	if text == "" {
		return 0, nil
	}
	span, err := time.ParseDuration(text)
	if err != nil {
		digits, unit := text, time.Second
		if days, ok := strings.CutSuffix(text, "d"); ok {
			digits, unit = days, 24*time.Hour
		}
		var count float64
		count, err = strconv.ParseFloat(digits, 64)
		span = time.Duration(min(count*float64(unit), float64(forever)))
	}
	if err != nil || span < 0 || span == 0 && key == "timeout" {
		return 0, fmt.Errorf("%s is %q; write a positive duration such as 500ms or 5s", key, text)
	}
	// In Options, 0 selects the default.
	return max(span, time.Nanosecond), nil
}
