package arch

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// TestBubblesSurviveTheRaceDetector checks that tests use bubble.Test instead of synctest.Test, which can crash under
// the race detector. See package internal/testkit/bubble.
func TestBubblesSurviveTheRaceDetector(t *testing.T) {
	importers := 0
	eachFile(t, func(pkg, file string, imports []string) {
		if slices.Contains(imports, module+"internal/testkit/bubble") {
			importers++
		}
		if pkg == "internal/testkit/bubble" || pkg == "tests/arch" || !slices.Contains(imports, "testing/synctest") {
			return
		}
		text, err := os.ReadFile(filepath.Join("../..", file))
		if err != nil {
			t.Fatal(err)
		}
		if bytes.Contains(text, []byte("synctest.Test(")) {
			t.Errorf("%s calls synctest.Test, which can crash under the race detector: use bubble.Test of internal/testkit/bubble", file)
		}
	})
	if importers == 0 {
		t.Error("no test uses internal/testkit/bubble: the check is probably broken")
	}
}
