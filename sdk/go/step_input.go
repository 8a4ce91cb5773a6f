package campanile

// A step is checked and encoded before anything is done for it. Its key must be the same in every version of the SDK.

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

const maxStepNameBytes = 128

// A checkedStep is a step that the code has reached.
type checkedStep struct {
	Branch
	key string
}

func (s *checkedStep) report(fields stepReport) stepReport {
	fields.Step = s.name
	fields.Key = s.key
	return fields
}

func checkStep(seed string, b Branch) (*checkedStep, error) {
	isText := utf8.ValidString(b.name) && !strings.ContainsFunc(b.name, unicode.IsControl)
	if !isText || strings.Trim(b.name, ".") == "" || len(b.name) > maxStepNameBytes {
		return nil, fmt.Errorf("a name must be 1 to %d bytes of text, without control characters or only dots", maxStepNameBytes)
	}
	encoded, err := marshalWhole("input", b.input)
	if err != nil {
		return nil, fmt.Errorf("its input is not JSON: %w", err)
	}
	b.opening.Payload = encoded
	var input []any
	switch b.kind {
	case "run":
		input = []any{encoded}
	case "wait":
		input = []any{b.opening.Signal.Prompt, encoded}
		if name := b.opening.Signal.Name; name != "" {
			input = append(input, name)
		}
	case "call":
		if err := checkSize(encoded, maxValueBytes); err != nil {
			return nil, fmt.Errorf("its input is too large: %w", err)
		}
		input = []any{b.opening.Task, encoded}
	}
	text, err := canonicalJSON([]any{seed, b.name, b.kind, input})
	if b.body == nil && len(text) > maxStepsBytes {
		return nil, fmt.Errorf("its input is too large: %d bytes as JSON", len(text))
	}
	return &checkedStep{b, fmt.Sprintf("%x", sha256.Sum256([]byte(text)))}, err
}

func marshalResult(result any) (json.RawMessage, error) {
	encoded, err := marshalWhole("result", result)
	switch {
	case err != nil:
		return nil, fmt.Errorf("its result is not JSON: %w", err)
	case !utf8.Valid(encoded):
		return nil, errors.New("its result is not JSON: it has invalid UTF-8")
	case len(encoded) > maxValueBytes:
		return nil, fmt.Errorf("its result has %d bytes as JSON, and the limit is %d", len(encoded), maxValueBytes)
	}
	return encoded, nil
}

// lineSeparators undoes the only escapes of encoding/json that other languages do not write.
var lineSeparators = strings.NewReplacer(`\\`, `\\`, `\u2028`, "\u2028", `\u2029`, "\u2029")

// canonicalJSON sorts the fields of structs and of raw JSON too, by decoding them into maps.
func canonicalJSON(value any) (string, error) {
	encoded, err := marshal(value)
	if err != nil {
		return "", err
	}
	decoder := json.NewDecoder(bytes.NewReader(encoded))
	decoder.UseNumber() // As a float64, two large integers could get one key.
	var decoded any
	if err := decoder.Decode(&decoded); err != nil {
		return "", err
	}
	encoded, err = marshal(withPlainNumbers(decoded))
	return lineSeparators.Replace(string(encoded)), err
}

// withPlainNumbers turns 2.0 into 2, and -0 into 0.
func withPlainNumbers(value any) any {
	switch value := value.(type) {
	case []any:
		for index, item := range value {
			value[index] = withPlainNumbers(item)
		}
	case map[string]any:
		for name, item := range value {
			value[name] = withPlainNumbers(item)
		}
	case json.Number:
		if number, err := value.Float64(); number == 0 {
			return 0
		} else if err == nil && strings.ContainsAny(string(value), ".eE") {
			return number
		}
	}
	return value
}
