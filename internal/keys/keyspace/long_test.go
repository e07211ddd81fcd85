//go:build long

package keyspace

import "testing"

func TestLongRandomProgramsWithPages(t *testing.T) { TestRandomProgramsWithPages(t) }
