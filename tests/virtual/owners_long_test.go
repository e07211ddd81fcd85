//go:build long

package virtual

import "testing"

func TestLongOwnersUnderFaults(t *testing.T) { forEachFault(t, "{owners}", checkOwners) }
