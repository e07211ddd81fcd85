//go:build long

package main

import (
	"regexp"
	"strings"
	"testing"
)

// TestLongReadsHaveEveryOutcome checks that the simulation takes each way that a read can take on an undamaged node.
func TestLongReadsHaveEveryOutcome(t *testing.T) {
	var output strings.Builder
	if err := run(t.Context(), []string{"-seeds", "200", "-keep", t.TempDir()}, &output); err != nil {
		t.Fatalf("%v\n%s", err, &output)
	}
	counts := regexp.MustCompile(`Reads:\{(.+?)\}`).FindStringSubmatch(output.String())
	if counts == nil {
		t.Fatalf("the output has no counts of reads:\n%s", &output)
	}
	t.Log(counts[1])
	for field := range strings.FieldsSeq(counts[1]) {
		if name, count, _ := strings.Cut(field, ":"); count == "0" && name != "Failed" {
			t.Errorf("no read was counted as %s", name)
		}
	}
}
