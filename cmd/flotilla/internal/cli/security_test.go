package cli

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/textfile/saved"
)

func TestPasswordFiles(t *testing.T) {
	file := filepath.Join(t.TempDir(), "redis.password")
	read := func(content []byte) (exact, typed, log string, err error) {
		t.Helper()
		if err := os.WriteFile(file, content, 0o600); err != nil {
			t.Fatal(err)
		}
		var lines bytes.Buffer
		secret, err := ReadPassword(slog.New(slog.NewTextHandler(&lines, nil)), "--resp-password-file", file)
		return secret.Exact, secret.Typed, lines.String(), err
	}
	for format, content := range saved.SecretVariants("secret\n") {
		exact, typed, log, err := read(content)
		if exact != strings.TrimRight(string(content), "\r\n") || typed != "secret" || err != nil {
			t.Errorf("%s: got exact %q, typed %q, %v; want the file's bytes and the plain password", format, exact, typed, err)
		}
		if warned := strings.Contains(log, "as it was typed") && strings.Contains(log, file); warned != (exact != typed) || strings.Contains(log, "secret") {
			t.Errorf("%s: got the log %q, want a warning only if the two forms differ, and never the password", format, log)
		}
	}
	for content, warning := range map[string]string{
		"for Redis\r\nsecret\r\n": "has 2 lines",
		"Z\xfcrich":               "is not UTF-8 text",
		"{\\rtf1 secret\\\n}":     "is an RTF document",
	} {
		if exact, _, log, err := read([]byte(content)); exact != strings.TrimRight(content, "\r\n") || err != nil || !strings.Contains(log, "belong to the password") || !strings.Contains(log, warning) {
			t.Errorf("%q: got password %q, %v and log %q; want the exact bytes and a warning", content, exact, err, log)
		}
	}
	for _, content := range []string{" \n", "\t", "\ufeff\r\n", "\xff\xfe\r\x00\n\x00"} { // Release 0.2.0 accepted these as passwords.
		if exact, typed, log, err := read([]byte(content)); exact != strings.TrimRight(content, "\r\n") || typed != exact || err != nil || !strings.Contains(log, "belong to the password") {
			t.Errorf("%q: got password %q, typed %q, %v and log %q; want the exact bytes and a warning", content, exact, typed, err, log)
		}
	}
	for _, content := range []string{"", "\r\n"} {
		if _, _, _, err := read([]byte(content)); err == nil || err.Error() != "--resp-password-file "+file+" is empty" {
			t.Errorf("%q: got %v, want an error that the file is empty", content, err)
		}
	}
}
