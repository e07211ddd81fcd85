// Package bytesize parses and formats human-readable sizes, such as 64MiB.
package bytesize

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// Parse parses a size. It accepts binary and decimal units, and ignores case. A number without a unit means bytes, and
// fractions of a byte are dropped; see Doubt.
func Parse(text string) (int64, error) {
	bytes, _, err := parse(text)
	return int64(bytes), err
}

// unitlessDoubted is the number below which a size without a unit was probably not meant as bytes.
const unitlessDoubted = 64 << 10

// Doubt says why a size that Parse accepts is probably a mistake, in words that follow the size in a sentence. It
// returns "" for all other texts.
func Doubt(text string) string {
	bytes, hasUnit, err := parse(text)
	switch {
	case err != nil || bytes == 0:
	case !hasUnit && int64(bytes) == 1:
		return "has no unit, and counts as 1 byte"
	case !hasUnit && bytes < unitlessDoubted:
		return fmt.Sprintf("has no unit, and counts as %d bytes", int64(bytes))
	case bytes < 1:
		return "counts as 0 bytes"
	}
	return ""
}

func parse(text string) (bytes float64, hasUnit bool, err error) {
	units := []struct {
		name string
		size float64
	}{
		{"KiB", 1 << 10}, {"MiB", 1 << 20}, {"GiB", 1 << 30}, {"KB", 1e3}, {"MB", 1e6}, {"GB", 1e9},
		{"TiB", 1 << 40}, {"TB", 1e12}, {"Ki", 1 << 10}, {"Mi", 1 << 20}, {"Gi", 1 << 30}, {"Ti", 1 << 40},
		{"K", 1 << 10}, {"M", 1 << 20}, {"G", 1 << 30}, {"B", 1}, {"", 1},
	}
	for _, unit := range units {
		number, ok := strings.CutSuffix(strings.ToLower(strings.TrimSpace(text)), strings.ToLower(unit.name))
		if !ok {
			continue
		}
		n, err := strconv.ParseFloat(strings.TrimSpace(number), 64)
		if err == nil && n >= 0 && n*unit.size < 1<<62 {
			return n * unit.size, unit.name != "", nil
		}
		break
	}
	return 0, false, errors.New("want a size such as 64MiB")
}

// Text returns a rounded size for a message.
func Text[T int | int64 | uint64](bytes T) string {
	switch size := float64(bytes); {
	case size >= 1<<30:
		return fmt.Sprintf("%.1f GiB", size/(1<<30))
	case size >= 1<<20:
		return fmt.Sprintf("%.1f MiB", size/(1<<20))
	case size >= 1<<10:
		return fmt.Sprintf("%.1f KiB", size/(1<<10))
	}
	return fmt.Sprintf("%d B", bytes)
}

// ExactText formats a size so that Parse reads it back unchanged. The config group stores the text in its events, so the
// format must not change.
func ExactText(bytes uint64) string {
	unit := "B"
	for _, next := range []string{"KiB", "MiB", "GiB"} {
		if bytes == 0 || bytes%1024 != 0 {
			break
		}
		bytes /= 1024
		unit = next
	}
	return fmt.Sprint(bytes, unit)
}
