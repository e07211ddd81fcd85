//go:build long

package repository

import "testing"

// TestLongAnyOrder repeats TestAnyOrder with more cases. Only the quick targets of the Makefile limit their number.
func TestLongAnyOrder(t *testing.T) { TestAnyOrder(t) }
