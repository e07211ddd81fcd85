package textfile

import (
	"errors"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/textfile/saved"
)

func TestDecode(t *testing.T) {
	const text = "zone = Zürich # 本\n\nname = n1\n"
	for way, content := range saved.Variants(text) {
		if got, err := Decode(content); err != nil || strings.TrimSpace(got) != strings.TrimSpace(text) {
			t.Errorf("saved as %s: got %q, %v; want the original text", way, got, err)
		}
	}
	for content, want := range map[string]error{
		"":                      nil,
		"a\ufffd":               nil,
		"Z\xfcrich":             ErrNotText,
		"a\x00b":                ErrNotText,
		"\xff\xfea":             ErrNotText,
		"\xff\xfe\x00\xd8a\x00": ErrNotText,
		"a\x00\n\x00":           ErrNotText,
		"\ufeffZ\xfcrich":       ErrNotText,
	} {
		if _, err := Decode([]byte(content)); !errors.Is(err, want) {
			t.Errorf("%q: %v, want %v", content, err, want)
		}
	}
}

func TestReadRefusesAnEndlessFile(t *testing.T) {
	if content, err := Read("/dev/zero"); err == nil {
		t.Errorf("Read of an endless file returned %d bytes, want an error", len(content))
	}
}
