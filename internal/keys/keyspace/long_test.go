//go:build long

package keyspace

import "testing"

func TestLongRandomProgramsWithPages(t *testing.T) { TestRandomProgramsWithPages(t) }

func TestLongDamagedPages(t *testing.T) { TestDamagedPages(t) }

func TestLongRandomPrograms(t *testing.T) { TestRandomPrograms(t) }
