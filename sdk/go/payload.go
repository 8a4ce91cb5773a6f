package campanile

// A caller's value must not be lost on the way to JSON, so each one goes through marshalWhole.

import (
	"bytes"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
)

// maxPayloadDepth ends a cycle through fields that JSON leaves out because they have the same name.
const maxPayloadDepth = 1000

var errArrivesEmpty = errors.New("would arrive empty")

func marshalPayload(payload any) (json.RawMessage, error) { return marshalWhole("payload", payload) }

// marshalWhole refuses a value that has, at any depth, a struct with values of which JSON can write none. That
// error is errArrivesEmpty, and comes with what JSON has written.
func marshalWhole(name string, value any) (json.RawMessage, error) {
	encoded, err := marshal(value)
	if err == nil && bytes.Contains(encoded, []byte("{}")) {
		if path, lost := findLostStruct(reflect.ValueOf(value), 0); lost != nil {
			err = fmt.Errorf("%s%s %w, because %s has no exported fields: export them, "+
				`give it MarshalJSON (a pointer's method needs a pointer), or leave it out with json:"-"`,
				name, path, errArrivesEmpty, lost)
		}
	}
	return withoutNull(encoded), err
}

func findLostStruct(v reflect.Value, depth int) (path string, lost reflect.Type) {
	if !v.IsValid() || depth > maxPayloadDepth {
		return "", nil
	}
	shape := shapeOf(v.Type())
	if shape.marshals || shape.pointerMarshals && v.CanAddr() {
		return "", nil
	}
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		return findLostStruct(v.Elem(), depth+1)
	case reflect.Slice, reflect.Array:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			break
		}
		for index := range v.Len() {
			if path, lost := findLostStruct(v.Index(index), depth+1); lost != nil {
				return fmt.Sprintf("[%d]%s", index, path), lost
			}
		}
	case reflect.Map:
		for entry := v.MapRange(); entry.Next(); {
			if path, lost := findLostStruct(entry.Value(), depth+1); lost != nil {
				return fmt.Sprintf("[%#v]%s", entry.Key(), path), lost
			}
		}
	case reflect.Struct:
		if shape.hasUnexported && len(shape.written) == 0 && !v.IsZero() {
			return "", v.Type()
		}
		for _, field := range shape.written {
			value, _ := v.FieldByIndexErr(field.Index) // Behind a nil pointer, it is not valid.
			if path, lost := findLostStruct(value, depth+1); lost != nil {
				return "." + field.Name + path, lost
			}
		}
	}
	return "", nil
}

// A shape says how encoding/json treats a type.
type shape struct {
	marshals, pointerMarshals bool
	written                   []reflect.StructField // With those of embedded structs.
	hasUnexported             bool
}

var shapes sync.Map // By reflect.Type.

func shapeOf(t reflect.Type) *shape {
	if known, ok := shapes.Load(t); ok {
		return known.(*shape)
	}
	s := &shape{marshals: marshalsItself(t), pointerMarshals: marshalsItself(reflect.PointerTo(t))}
	if t.Kind() == reflect.Struct {
		s.addFields(t, nil, nil)
	}
	shapes.Store(t, s)
	return s
}

func marshalsItself(t reflect.Type) bool {
	return t.Implements(reflect.TypeFor[json.Marshaler]()) || t.Implements(reflect.TypeFor[encoding.TextMarshaler]())
}

func (s *shape) addFields(t reflect.Type, index []int, outer []reflect.Type) {
	if slices.Contains(outer, t) {
		return
	}
	for field := range t.Fields() {
		field.Index = slices.Concat(index, field.Index)
		inner := field.Type
		if inner.Kind() == reflect.Pointer {
			inner = inner.Elem()
		}
		isEmbedded := field.Anonymous && inner.Kind() == reflect.Struct
		tag := field.Tag.Get("json")
		switch name, _, _ := strings.Cut(tag, ","); {
		case tag == "-":
		case isEmbedded && name == "":
			s.addFields(inner, field.Index, append(outer, t))
		case isEmbedded || field.IsExported():
			s.written = append(s.written, field)
		default:
			s.hasUnexported = true
		}
	}
}
