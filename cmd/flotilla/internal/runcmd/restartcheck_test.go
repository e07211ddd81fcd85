package runcmd

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/node"
	"github.com/flotilla-kv/flotilla/raft/logstore"
)

func TestRestartCheckReadsTheFilesAgain(t *testing.T) {
	t.Chdir(t.TempDir())
	const config = "name = n1\nlisten = 127.0.0.1:0\ngossip-key-file = key\nresp-password-file = resp\nhttp-password-file = http\ndata-dir = data\n"
	files := map[string]string{"conf": config, "key": strings.Repeat("k", 32), "resp": "hunter2", "http": "hunter2"}
	write := func(name, content string) {
		if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for name, content := range files {
		write(name, content)
	}
	for _, dir := range []string{"data", "empty"} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	log, err := logstore.Open(logstore.Options{Dir: "copy/log", OnFatal: func(error) {}})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(log.SetIdentity(logstore.Identity{RandomID: "id", Name: "n1"}), log.Close()); err != nil {
		t.Fatal(err)
	}
	write("hunter2.empty", "")
	configWith := func(old, replacement string) string { return strings.Replace(config, old, replacement, 1) }
	command, load := newStart(new(cli.Globals))
	if err := command.ParseFlags(strings.Fields("--config conf --memory 1GiB --join 127.0.0.1:1,127.0.0.1:2")); err != nil {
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
	r.attach(&options, "conf", "", "key", "resp", "http")

	const removed = "removed"
	// Each case changes or removes one file. want is a part of the error, or empty if a restart would work. No error
	// may contain the password hunter2, even if it was written in place of a file name.
	for _, test := range []struct{ file, content, want string }{
		{"conf", config + "zone = b\n", ""},
		{"conf", config + "memory = overridden by the command line\n", ""},
		{"conf", removed, "--config: "},
		{"conf", config + "resp-password hunter2\n", "line 7 of conf is invalid"},
		{"conf", config + "zome = b\n", "line 7 of conf is invalid"},
		{"conf", config + "resp-password = hunter2\n", "resp-password-file"},
		{"conf", config + "log-level = loud\n", "--log-level"},
		{"conf", config + "tls-ca = a\ntls-cert = b\ntls-key = c\n", "no such file"},
		{"conf", strings.Replace(config, "name = n1", "", 1), `"name" not set`},
		{"conf", strings.Replace(config, "n1", "n2", 1), "cannot change"},
		{"conf", strings.Replace(config, "127.0.0.1", "0.0.0.0", 1), "has no TLS"},
		{"conf", config + "advertise = 10.0.0.1:7000\n", "must not have a port"},
		{"conf", config + "resp-advertise = host:port\n", "host:port"},
		{"conf", config + "etcd-advertise = host:2379\n", "set --etcd-listen too"},
		{"conf", configWith("= data", "= ./data/"), ""},
		{"conf", configWith("= data", "= copy"), ""},
		{"conf", configWith("= data", "= hunter2"), "--data-dir: no such file"},
		{"conf", configWith("= data", "= empty"), "holds no node's identity"},
		{"conf", configWith("= resp", "= hunter2"), "--resp-password-file: no such file"},
		{"conf", configWith("= http", "= hunter2.empty"), "--http-password-file: the file is invalid"},
		{"conf", configWith("= key", "= hunter2"), "--gossip-key-file: no such file"},
		{"conf", config + "tls-ca = hunter2.empty\ntls-cert = hunter2.empty\ntls-key = hunter2\n", "--tls-key: no such file"},
		{"key", strings.Repeat("n", 16), ""},
		{"key", "short", "has 5 bytes"},
		{"key", removed, "--gossip-key-file: open key: "},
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

	// Pretend that the binary was replaced, by naming another file. Unknown settings and values are then accepted.
	r.binaryPath = "key"
	const newSettings = "setting-of-the-next-release = 1\nstop-delay = auto\n"
	for content, want := range map[string]string{
		config:                            "",
		configWith("= key", "= missing"):  "--gossip-key-file: ",
		configWith("= resp", "= missing"): "--resp-password-file: ",
		config + "name = n1\n":            "line 9 of conf is invalid",
		config + "no setting\n":           "line 9 of conf is invalid",
	} {
		write("conf", newSettings+content)
		if err := options.CheckRestart(); (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("with a new binary and %q: got %v, want %q", content, err, want)
		}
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

func TestRestartCheckNoticesRemovedTLSFiles(t *testing.T) {
	r := restartCheck{running: node.Options{Name: "n1", DataDir: "data", Listen: "127.0.0.1:0"}}
	nextOptions := r.running
	r.running.TLS.CA = "ca.pem"
	r.running.TLS.Cert = "node.pem"
	r.running.TLS.Key = "node.key"
	if err := r.checkChanges(nextOptions); !strings.Contains(fmt.Sprint(err), "no longer has the TLS files") {
		t.Errorf("got %v, want an error about the missing TLS files", err)
	}
}
