package quorate

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"
)

func TestADocumentSetsFieldsWhoseNamesDifferOnlyInStyle(t *testing.T) {
	type backend struct{ ReadTimeout time.Duration }
	type Shared struct{ LogLevel string }
	type settings struct {
		Shared
		MaxConns int
		Idle     int    `toml:"idle_conns"`
		Exact    int    `json:"exactname"`
		Hidden   string `json:"-"`
		Large    uint64
		Backends map[string][]*backend
		Raw      json.RawMessage
	}
	var config Config[settings]
	value, err := config.decode(Document{Version: 1, Format: FormatTOML, Content: `
		log-level = "info"
		max_conns = 5
		idle_conns = 3
		exact_name = 1
		hidden = "no"
		large = 9007199254740993
		raw = { its_own = 1 }
		backends = { zone_a = [{ read_timeout = "5s" }, { read_timeout = 7 }] }`})
	check(t, err)
	want := settings{
		Shared: Shared{"info"}, MaxConns: 5, Idle: 3, Large: 9007199254740993, Raw: json.RawMessage(`{"its_own":1}`),
		Backends: map[string][]*backend{"zone_a": {{5 * time.Second}, {7}}},
	}
	if !reflect.DeepEqual(value, want) {
		t.Fatalf("got %+v, want %+v", value, want)
	}
	for _, invalid := range []string{`{"max_conns": "many"}`, `{"backends": {"a": [{"read_timeout": "soon"}]}}`, `{"max_conns": 1`} {
		_, err = config.decode(Document{Version: 1, Format: FormatJSON, Content: invalid})
		wantError(t, err, ReasonInvalidConfig)
	}
}

func TestAColumnSetsTheFieldWithItsNameInGosStyle(t *testing.T) {
	var row struct{ TotalSum, Count int }
	check(t, Row{JSON: `{"total_sum":7,"Count":2,"c_ount":3}`}.Decode(&row))
	wantEqual(t, row.TotalSum, 7)
	wantEqual(t, row.Count, 2)
}
