//go:build long

package leader

import "testing"

func TestLongAnyOrderOfEvents(t *testing.T) { anyOrderOfEvents(t, 10_000) }
