package quorate

import (
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
)

var separators = strings.NewReplacer("_", "", "-", "")

// adaptJSON rewrites what [encoding/json] would skip or refuse in a value for the type target: it renames a key
// such as max_conns to its field, and converts a duration such as "5s" to nanoseconds. All else stays, including
// what is invalid, so that the decoder reports it.
func adaptJSON(data json.RawMessage, target reflect.Type) json.RawMessage {
	for target != nil && target.Kind() == reflect.Pointer {
		target = target.Elem()
	}
	if target == nil || reflect.PointerTo(target).Implements(reflect.TypeFor[json.Unmarshaler]()) {
		return data
	}
	var adapted any
	switch kind := target.Kind(); {
	case target == reflect.TypeFor[time.Duration]():
		var text string
		if json.Unmarshal(data, &text) != nil {
			return data
		}
		duration, err := time.ParseDuration(text)
		if err != nil {
			return data
		}
		return strconv.AppendInt(nil, int64(duration), 10)
	case kind == reflect.Slice || kind == reflect.Array:
		var items []json.RawMessage
		if json.Unmarshal(data, &items) != nil {
			return data
		}
		for i, item := range items {
			items[i] = adaptJSON(item, target.Elem())
		}
		adapted = items
	case kind == reflect.Map || kind == reflect.Struct:
		var object map[string]json.RawMessage
		if json.Unmarshal(data, &object) != nil {
			return data
		}
		for _, key := range slices.Sorted(maps.Keys(object)) {
			name, valueType := destination(target, key)
			value := adaptJSON(object[key], valueType)
			// A key with the field's own name has priority.
			if _, isTaken := object[name]; !isTaken || name == key {
				delete(object, key)
				object[name] = value
			}
		}
		adapted = object
	default:
		return data
	}
	encoded, err := json.Marshal(adapted)
	if err != nil {
		return data
	}
	return encoded
}

// destination returns the name by which [encoding/json] knows the field or entry that a key means, and its type.
// If a struct has no such field, they are the key and nil.
func destination(target reflect.Type, key string) (string, reflect.Type) {
	if target.Kind() == reflect.Map {
		return key, target.Elem()
	}
	found, foundType := key, reflect.Type(nil)
	for _, field := range reflect.VisibleFields(target) {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		alias, _, _ := strings.Cut(field.Tag.Get("toml"), ",")
		if !field.IsExported() || name == "-" {
			continue
		}
		isAlias := alias != "" && alias == key
		if name == "" {
			name = field.Name
			isAlias = isAlias || alias == "" && strings.EqualFold(name, separators.Replace(key))
		}
		if name == key {
			return name, field.Type
		}
		if strings.EqualFold(name, key) {
			found, foundType = key, field.Type
		} else if isAlias && foundType == nil {
			found, foundType = name, field.Type
		}
	}
	return found, foundType
}
