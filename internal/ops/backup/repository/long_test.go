//go:build long

package repository

import "testing"

// Property tests draw more cases here, because only the quick targets of the Makefile limit them.

func TestLongAnyOrder(t *testing.T) { TestAnyOrder(t) }
