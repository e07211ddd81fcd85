// Package bytesize parses and formats human-readable sizes, such as 64MiB.
package bytesize

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// Parse parses a size. It accepts binary and decimal units, and ignores case.
func Parse(text string) (int64, error) {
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
			return int64(n * unit.size), nil
		}
		break
	}
	return 0, errors.New("want a size such as 64MiB")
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
