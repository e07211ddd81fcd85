package phrase

import "fmt"

type number interface {
	~int | ~int32 | ~int64 | ~uint32 | ~uint64 | ~float64
}

// Plural returns n, followed by one if n is 1, and otherwise by many.
func Plural[N number](n N, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%v %s", n, many)
}

// Count is like [Plural] for a noun whose plural ends in "s".
func Count[N number](n N, noun string) string { return Plural(n, noun, noun+"s") }

// StoredPlural is like [Plural] for a text that is stored. Its stored form always uses many.
func StoredPlural[N number](n N, one, many string) Text {
	return Text{stored: fmt.Sprintf("%v %s", n, many), format: "%s", args: []any{Plural(n, one, many)}}
}

// StoredCount is like [StoredPlural] for a noun whose plural ends in "s".
func StoredCount[N number](n N, noun string) Text { return StoredPlural(n, noun, noun+"s") }
