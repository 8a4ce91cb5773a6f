package campanile

// The limits of docs/reference/limits.md that the SDK checks itself, because the cluster's refusal would come too late:
// after the work is done, or after the caller's transaction has committed.

import (
	"fmt"
	"regexp"
	"strings"
	"time"
)

const (
	maxValueBytes      = 512 << 10 // A payload, an output or a step's result.
	maxCheckpointBytes = 64 << 10
	maxProgressBytes   = 1 << 10
	maxJournalSteps    = 10_000
	maxNameBytes       = 200
	maxLabels          = 32
	maxLabelBytes      = 128
	maxKeyBytes        = 128 // An idempotency key.
	maxPriority        = 100
	maxJobDelay        = 366 * 24 * time.Hour
)

var namePattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._:/-]*$`)

func checkSize(encoded []byte, limit int) error {
	if len(encoded) > limit {
		return fmt.Errorf("it has %d bytes as JSON, and the limit is %d", len(encoded), limit)
	}
	return nil
}

func checkTaskName(name string) error {
	if len(name) > maxNameBytes {
		return fmt.Errorf("the name %.250q has %d bytes, and the limit is %d", name, len(name), maxNameBytes)
	}
	if !namePattern.MatchString(name) {
		return fmt.Errorf("the name %q must have only letters, digits and . _ - : /, and start with a letter or digit", name)
	}
	return nil
}

func checkLabels(labels map[string]string) error {
	if len(labels) > maxLabels {
		return fmt.Errorf("it has %d labels, and the limit is %d", len(labels), maxLabels)
	}
	for key, value := range labels {
		if key == "" || strings.Contains(key, "=") {
			return fmt.Errorf("the key of the label %.200q must not be empty or contain =", key)
		}
		if max(len(key), len(value)) > maxLabelBytes {
			return fmt.Errorf("the key and the value of the label %.200q may each have %d bytes", key, maxLabelBytes)
		}
	}
	return nil
}
