package backup

import (
	"os"
	"testing"
)

func TestADownloadHasNoName(t *testing.T) {
	dir := t.TempDir()
	d, err := downloadLogs(t.Context(), nil /* repo */, new(Record), dir)
	if err != nil {
		t.Fatal(err)
	}
	defer d.close()
	if left, err := os.ReadDir(dir); len(left) > 0 || err != nil {
		t.Errorf("a kill would leave %v (%v)", left, err)
	}
}
