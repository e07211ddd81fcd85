//go:build long

package virtual

import "testing"

func TestLongAnIndexAlwaysAgreesWithItsStrings(t *testing.T) { forEachFault(t, "index", checkIndex) }
