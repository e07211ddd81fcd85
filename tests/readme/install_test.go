//go:build process && long

package readme

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

var install = flag.Bool("install", false, "test every way to install the product; the Debian package is installed on this machine, and removed again")

// installMarker is a file that exists while this test has the package installed. It lets the next run clean up after a
// run that was killed.
const installMarker = "/var/tmp/flotilla-install-test"

// TestInstall follows the Debian part of docs/install.md on three simulated machines. Each is a mount namespace with
// its own /etc/flotilla and /var/lib/flotilla, in a network that has the page's addresses. The test then upgrades,
// removes and purges the package. There is no systemd, so the test interprets the unit file itself.
func TestInstall(t *testing.T) {
	packages := needPackages(t)
	machines := newMachines(t, "n1", "n2", "n3")
	page := filepath.Join(packages, "../docs/install.md")
	var exportCommands string
	for _, c := range consoleCommands(t, page) {
		c.text = strings.ReplaceAll(c.text, "sudo ", "")
		switch {
		case strings.HasPrefix(c.text, "apt install "):
			c.text = strings.Replace(c.text, "apt install ", "DEBIAN_FRONTEND=noninteractive apt-get install -y ", 1)
			runCommand(t, terminal{dir: packages}, c)
			configure(t, page, machines)
		case c.text == "systemctl enable --now flotilla":
			for _, m := range machines {
				m.start()
			}
			for _, m := range machines {
				m.waitStatus("STATUS=waiting for init")
			}
		case strings.HasPrefix(c.text, "export "):
			exportCommands += c.text + "; "
		default:
			c.text = exportCommands + c.text
			runCommand(t, terminal{dir: packages, wrapper: machines[0].commandPrefix()}, c)
		}
		if t.Failed() {
			t.FailNow()
		}
	}
	t.Run("version", func(t *testing.T) {
		if _, err := os.Stat("../../.git"); err != nil {
			t.Skip("SKIPPED version: this is no git checkout")
		}
		commit := strings.TrimSpace(shell(t, "git rev-parse HEAD"))
		if got := shell(t, "flotilla version"); !strings.Contains(got, commit[:8]) {
			t.Errorf("the package has %q, want commit %s", got, commit[:8])
		}
	})
	t.Run("kill", func(t *testing.T) {
		machines[1].kill()
		machines[1].start()
		machines[1].waitStatus("STATUS=ready")
	})
	t.Run("upgrade", func(t *testing.T) { upgrade(t, packages, machines) })
	t.Run("remove", func(t *testing.T) { remove(t, machines) })
}

// needPackages returns the folder with the packages, or skips the test.
func needPackages(t *testing.T) string {
	t.Helper()
	if !*install {
		t.Skip("SKIPPED install: it installs a package on this machine; make run NAME=packages runs it")
	}
	if os.Getuid() != 0 {
		t.Skip("SKIPPED install: only root can install a package")
	}
	for _, tool := range []string{"apt-get", "dpkg-deb", "ip", "setpriv"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("SKIPPED install: %s is not installed", tool)
		}
	}
	if _, err := os.Stat(installMarker); err == nil {
		purge(t)
	}
	for _, path := range []string{"/usr/bin/flotilla", "/etc/flotilla", "/var/lib/flotilla"} {
		if _, err := os.Stat(path); err == nil {
			t.Fatalf("%s exists: the test would use your installation. Remove it first", path)
		}
	}
	if err := os.WriteFile(installMarker, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { purge(t) })
	packages, err := filepath.Abs("../../dist")
	if err != nil {
		t.Fatal(err)
	}
	return packages
}

// purge removes everything that the test has installed.
func purge(t *testing.T) {
	t.Helper()
	shell(t, "dpkg --purge flotilla; rm -rf /var/lib/flotilla; ! getent passwd flotilla || deluser --quiet flotilla; rm "+installMarker)
}

// configure writes the page's configuration to the first machine, and the variants that the page describes to the
// others.
func configure(t *testing.T, page string, machines []*machine) {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(text), "```ini\n")
	firstConfig, _, found := strings.Cut(rest, "```")
	if !found {
		t.Fatal("the page shows no configuration")
	}
	for i, m := range machines {
		m.copyInstallation()
		config := firstConfig
		if i > 0 { // swap this machine's address with the first one's
			name, host := m.name, m.host()
			config = strings.NewReplacer("n1", name, "10.0.0.1:", host+":", host+":", "10.0.0.1:").Replace(firstConfig)
		}
		m.write("flotilla.conf", config)
	}
}

// upgrade installs a newer package while the nodes run, and restarts them one by one.
func upgrade(t *testing.T, packages string, machines []*machine) {
	newerPackage := filepath.Join(t.TempDir(), "newer")
	shell(t, "dpkg-deb -R "+packages+"/flotilla_*_$(dpkg --print-architecture).deb "+newerPackage+
		" && sed -i 's/^Version: .*/&+next/' "+newerPackage+"/DEBIAN/control && echo '# newer' >> "+newerPackage+"/etc/flotilla/flotilla.conf"+
		" && dpkg-deb -Znone -b "+newerPackage+" >/dev/null")
	const editedConfig = "# edited by the operator\n"
	if err := os.WriteFile("/etc/flotilla/flotilla.conf", []byte(editedConfig), 0o644); err != nil {
		t.Fatal(err)
	}
	shell(t, "dpkg --force-confold -i "+newerPackage+".deb")
	if config, err := os.ReadFile("/etc/flotilla/flotilla.conf"); err != nil || string(config) != editedConfig {
		t.Errorf("after the upgrade the configuration is %q, %v", config, err)
	}
	for _, m := range machines {
		if !m.isRunning() {
			t.Fatalf("the upgrade has ended %s", m.name)
		}
	}
	for _, m := range machines {
		m.stop()
		m.start()
		m.waitStatus("STATUS=ready")
		shell(t, `test "$(flotilla get greeting --server `+m.host()+`:7000)" = "hello, fleet"`, m.commandPrefix()...)
	}
}

// remove removes and purges the package, and checks that the data is kept.
func remove(t *testing.T, machines []*machine) {
	for _, m := range machines {
		m.stop()
	}
	dataFile := "/var/lib/flotilla/data"
	if err := os.WriteFile(dataFile, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	exists := func(path string) bool { _, err := os.Stat(path); return err == nil }
	shell(t, "dpkg --remove flotilla")
	if exists("/usr/bin/flotilla") || !exists("/etc/flotilla/flotilla.conf") || !exists(dataFile) {
		t.Error("dpkg --remove must delete the program, and keep configuration and data")
	}
	if output := shell(t, "dpkg --purge flotilla"); !strings.Contains(output, "/var/lib/flotilla is kept") {
		t.Errorf("dpkg --purge does not say that it keeps the data:\n%s", output)
	}
	if exists("/etc/flotilla") || !exists(dataFile) {
		t.Error("dpkg --purge must delete the configuration, and keep the data")
	}
}

// shell runs a command line with bash. wrapper, if given, is a command prefix that runs bash.
func shell(t *testing.T, line string, wrapper ...string) string {
	t.Helper()
	args := append(wrapper[:len(wrapper):len(wrapper)], "bash", "-c", line)
	cmd := exec.Command(args[0], args[1:]...)
	cmd.WaitDelay = time.Minute
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", line, err, out)
	}
	return string(out)
}
