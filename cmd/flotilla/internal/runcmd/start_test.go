package runcmd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/textfile/saved"
)

func TestDoubtfulServerSettingsGetAWarning(t *testing.T) {
	// A setting is a flag or an environment variable. The machine has 64 cores.
	for setting, want := range map[string]string{
		"--memory=0.8": "--memory 0.8 has no unit, and counts as 0 bytes, so the default applies", "--memory=0.5B": "counts as 0 bytes",
		"--memory=0": "", "--memory=0GiB": "", "--memory=0.8GiB": "", "--memory=1e9": "",
		"--cores=500": "append m", "FLOTILLA_CORES=250": "append m", "--cores=1.5m": "omit the m",
		"--cores=64": "", "--cores=0.5": "", "--cores=500m": "",
		"GOMAXPROCS=0.5": "is ignored", "GOMAXPROCS=500m": "is ignored", "GOMAXPROCS=0": "is ignored", "GOMAXPROCS=4": "",
		"GOGC=0.5": "is ignored", "GOGC=50%": "is ignored", "GOGC=5\xfc": "is ignored", "GOGC=off": "", "GOGC=-1": "", "GOGC=200": "",
		"GOMEMLIMIT=512": "means bytes", "GOMEMLIMIT=512MiB": "", "GOMEMLIMIT=536870912": "",
		"FLOTILLA_USAGE_STATUS=7.5": "is ignored", "FLOTILLA_USAGE_STATUS=78": "",
	} {
		for _, name := range []string{"FLOTILLA_CORES", "GOMAXPROCS", "GOGC", "GOMEMLIMIT", cli.UsageStatusEnv} {
			t.Setenv(name, "")
		}
		args := []string{setting}
		name, value, _ := strings.Cut(setting, "=")
		if !strings.HasPrefix(name, "--") {
			t.Setenv(name, value)
			args = nil
		}
		command, _ := newStart(new(cli.Globals))
		if err := command.ParseFlags(args); err != nil {
			t.Fatal(err)
		}
		got := strings.Join(serverWarnings(command.Flags(), 64 /* machineCores */), "\n")
		if !strings.Contains(got, want) || (want == "") != (got == "") {
			t.Errorf("%q: got the warnings %q, want %q", setting, got, want)
		}
		if strings.HasPrefix(name, "GO") && (os.Getenv(name) == "") != (want == "is ignored") {
			t.Errorf("%q: tuneRuntime sees %q, want nothing exactly if the value is ignored", setting, os.Getenv(name))
		}
	}
}

func TestGossipKeyFiles(t *testing.T) {
	file := filepath.Join(t.TempDir(), "gossip.key")
	read := func(content []byte) (string, error) {
		t.Helper()
		if err := os.WriteFile(file, content, 0o600); err != nil {
			t.Fatal(err)
		}
		key, err := readKey(file)
		return string(key), err
	}
	const key = "0123456789abcdef01234567"
	for format, content := range saved.SecretVariants(key + "\n") {
		if got, err := read(content); got != key || err != nil {
			t.Errorf("%s: got %q, %v; want %q", format, got, err, key)
		}
	}
	for _, content := range []string{
		"\ufeff0123456789abc\n",   // 16 bytes with the byte-order mark, which release 0.2.0 accepted
		"0123456789\nabcd ",       // 16 bytes
		"\x00\xff0123456789abc\n", // random bytes that end with a newline
	} {
		want := content
		if len(want) == 17 {
			want = strings.TrimSuffix(want, "\n")
		}
		if got, err := read([]byte(content)); got != want || err != nil {
			t.Errorf("%q: got %q, %v; want %q", content, got, err, want)
		}
	}
	for content, want := range map[string]string{
		"short\n":                  " has 5 bytes: want 16, 24 or 32",
		"\ufeff" + key + "\nof n1": " has 30 bytes and begins with a byte-order mark and has 2 lines: want 16, 24 or 32 bytes",
	} {
		if _, err := read([]byte(content)); err == nil || err.Error() != "--gossip-key-file "+file+want {
			t.Errorf("%q: got %v, want an error that ends with %q", content, err, want)
		}
	}
}
