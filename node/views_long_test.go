//go:build long

package node

import "testing"

func TestLongAViewFailsBeforeWritesDo(t *testing.T) { TestAViewFailsBeforeWritesDo(t) }
