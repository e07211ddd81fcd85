package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/internal/base/textfile/saved"
)

// startFlags parses a flotilla start command line with a configuration file, and returns the resulting flags.
func startFlags(t *testing.T, content string, args ...string) (*pflag.FlagSet, string, error) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "flotilla.conf")
	if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	command, _, err := newRootCommand().Find([]string{"start"})
	if err != nil {
		t.Fatal(err)
	}
	if err := command.ParseFlags(append(args, "--config", file)); err != nil {
		t.Fatal(err)
	}
	return command.Flags(), file, command.PreRunE(command, nil)
}

func TestConfigFile(t *testing.T) {
	const file = `# a node
name = "node #1 of = two"  # quotes keep it
  listen=10.0.0.1:7000# not a comment, but a wrong address

zone =
data-dir	=	/srv/my data # with a blank
join = 10.0.0.2:7001, 10.0.0.3:7001
insecure = true
log-level = warn
tls-ca = 'ca.crt'
`
	t.Setenv("FLOTILLA_TLS_CA", "from the environment")
	t.Setenv("FLOTILLA_TLS_CERT", "environment.crt")
	for format, content := range saved.Variants(file) {
		flags, _, err := startFlags(t, string(content), "--log-level", "debug", "--zone", "z1")
		if err != nil {
			t.Errorf("%s: %v", format, err)
			continue
		}
		for name, want := range map[string]string{
			"name":      "node #1 of = two",
			"listen":    "10.0.0.1:7000# not a comment, but a wrong address",
			"data-dir":  "/srv/my data",
			"join":      "[10.0.0.2:7001, 10.0.0.3:7001]",
			"insecure":  "true",
			"tls-ca":    "ca.crt",
			"tls-cert":  "environment.crt",
			"log-level": "debug",
			"zone":      "z1",
		} {
			if got := flags.Lookup(name).Value.String(); strings.ReplaceAll(got, `"`, "") != want {
				t.Errorf("%s: %s is %s, want %s", format, name, got, want)
			}
		}
	}
}

// TestWrongConfigFile checks that each error names the line and the problem.
func TestWrongConfigFile(t *testing.T) {
	for content, want := range map[string]string{
		"listen: 10.0.0.1:7000":         `:1: "listen: 10.0.0.1:7000": want NAME = VALUE`,
		"\n\nname n1":                   `:3: "name n1": want NAME = VALUE`,
		"= n1":                          `:1: "= n1": want NAME = VALUE`,
		"data_dir = x":                  `:1: there is no setting "data_dir": write data-dir`,
		"--Name = x":                    `:1: there is no setting "--Name": write name`,
		"port = 1":                      `:1: there is no setting "port": the settings are the flags of flotilla start, without the dashes`,
		"config = x":                    `:1: there is no setting "config": the settings are the flags of flotilla start, without the dashes`,
		"server = x":                    `:1: there is no setting "server": the settings are the flags of flotilla start, without the dashes`,
		"name = a\n# b\nname = c":       ":3: name is already set in line 1",
		"pprof = yes":                   ":1: pprof = yes: want true or false",
		"name = 'a":                     ":1: name: the closing ' is missing",
		`name = "a" b`:                  `:1: name: unexpected "b" after the closing quote`,
		"name = “a”":                    ":1: name: “a”: use straight quotes",
		"resp-password-file = #secret":  ":1: resp-password-file: #secret: a value that begins with # needs quotes",
		"resp-password-file =":          ":1: resp-password-file has no value: give one, or remove the line",
		"a\x00=\x001\x00":               " is not UTF-8 text: save it as UTF-8",
		"name = Z\xfcrich":              " is not UTF-8 text: save it as UTF-8",
		strings.Repeat("#\n", 600*1024): " has 1228800 bytes: it is not a configuration file",
	} {
		_, file, err := startFlags(t, content)
		if err == nil {
			t.Errorf("%.40q is accepted, want an error with %s", content, want)
		} else if got := strings.TrimPrefix(err.Error(), "--config "); got != file+want {
			t.Errorf("%.40q: %v, want %s", content, err, want)
		}
	}
}

// TestStartWithoutSettings checks that a required flag is still required if the configuration file lacks it.
func TestStartWithoutSettings(t *testing.T) {
	file := filepath.Join(t.TempDir(), "flotilla.conf")
	if err := os.WriteFile(file, []byte("name = n1\nlisten = 127.0.0.1:0\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct{ file, want string }{
		{file, "flotilla: missing --data-dir (see flotilla start --help)\n"},
		{file + ".old", "flotilla: --config: stat " + file + ".old: no such file or directory\n"},
	} {
		var output bytes.Buffer
		run(t.Context(), []string{"start", "--config", test.file}, strings.NewReader(""), &output, &output)
		if output.String() != test.want {
			t.Errorf("printed %q, want %q", &output, test.want)
		}
	}
}
