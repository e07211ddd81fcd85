package reply

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
)

func TestTheManualHasTheEncoding(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/grpc.md")
	if err != nil {
		t.Fatal(err)
	}
	for kind := range kindCount {
		if !regexp.MustCompile(fmt.Sprintf(`(?m)^\| (\d+, )*%d[, ]`, kind)).Match(page) {
			t.Errorf("docs/reference/grpc.md has no row for kind %d", kind)
		}
	}
	for _, r := range []Reply{OK(), Int(-2), Bulks([][]byte{[]byte("a"), nil})} {
		if example := fmt.Sprintf("`% x`", r.Append(nil)); !strings.Contains(string(page), example) {
			t.Errorf("docs/reference/grpc.md lacks the example %s", example)
		}
	}
}
