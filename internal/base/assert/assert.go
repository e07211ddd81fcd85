// Package assert has assertions that stay on in production. A violated assertion means that the
// program has a bug, not that its input is wrong. The process then stops, because its state is
// undefined.
package assert

import "fmt"

// That panics with the formatted text unless ok is true. The text should name the violated
// property, with the ids and both values.
func That(ok bool, format string, args ...any) {
	if !ok {
		Failed(format, args...)
	}
}

// Failed panics with the formatted text. Use it instead of That on hot paths, because the arguments
// of That are allocated even if ok is true.
func Failed(format string, args ...any) {
	panic("assertion failed: " + fmt.Sprintf(format, args...))
}
