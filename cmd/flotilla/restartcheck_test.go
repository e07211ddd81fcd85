package main

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/node"
)

func TestRestartCheckReadsTheFilesAgain(t *testing.T) {
	t.Chdir(t.TempDir())
	const config = "name = n1\nlisten = 127.0.0.1:0\ngossip-key-file = key\nresp-password-file = resp\nhttp-password-file = http\n"
	files := map[string]string{"conf": config, "key": strings.Repeat("k", 32), "resp": "hunter2", "http": "hunter2"}
	write := func(name, content string) {
		if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for name, content := range files {
		write(name, content)
	}
	command, load := newStart(new(globals))
	if err := command.ParseFlags(strings.Fields("--config conf --data-dir data --memory 1GiB --join 127.0.0.1:1,127.0.0.1:2")); err != nil {
		t.Fatal(err)
	}
	r := newRestartCheck(command.Flags())
	if err := command.PreRunE(command, nil); err != nil {
		t.Fatal(err)
	}
	options, err := load(slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	r.attach(&options, "conf", "", "key")

	const removed = "removed"
	for _, test := range []struct{ file, content, want string }{
		{"conf", config + "zone = b\n", ""},
		{"conf", config + "memory = overridden by the command line\n", ""},
		{"conf", removed, "--config: "},
		{"conf", config + "resp-password hunter2\n", "line 6 of conf is invalid"},
		{"conf", config + "zome = b\n", "line 6 of conf is invalid"},
		{"conf", config + "resp-password = hunter2\n", "resp-password-file"},
		{"conf", config + "log-level = loud\n", "--log-level"},
		{"conf", config + "tls-ca = a\ntls-cert = b\ntls-key = c\n", "no such file"},
		{"conf", strings.Replace(config, "name = n1", "", 1), `"name" not set`},
		{"conf", strings.Replace(config, "n1", "n2", 1), "cannot change"},
		{"conf", strings.Replace(config, "127.0.0.1", "0.0.0.0", 1), "has no TLS"},
		{"key", strings.Repeat("n", 16), ""},
		{"key", "short", "has 5 bytes"},
		{"key", removed, "--gossip-key-file: "},
		{"resp", "", "--resp-password-file resp is empty"},
		{"http", removed, "--http-password-file: "},
	} {
		write(test.file, test.content)
		if test.content == removed {
			os.Remove(test.file)
		}
		err := options.CheckRestart()
		if got := fmt.Sprint(err); (err == nil) != (test.want == "") || !strings.Contains(got, test.want) || strings.Contains(got, "hunter2") {
			t.Errorf("%s is %q: got %v, want %q", test.file, test.content, err, test.want)
		}
		write(test.file, files[test.file])
	}

	write("conf", config+"setting-of-the-next-release = 1\n")
	r.program = "key"
	if err := options.CheckRestart(); err != nil {
		t.Errorf("after the binary was replaced: %v", err)
	}
}

func TestRestartCheckSkipsFilesThatAreNotRegular(t *testing.T) {
	file := filepath.Join(t.TempDir(), "conf")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	var options node.Options
	new(restartCheck).attach(&options, file, os.DevNull)
	if options.CheckRestart != nil {
		t.Error("the node would read a device again")
	}
}
