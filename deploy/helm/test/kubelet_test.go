package test

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// kubelet runs containers as processes. Each has its own network and mount namespaces, and runs as
// the user in the pod's security context.
type kubelet struct {
	t       *testing.T
	network *network
	// program is the binary that stands in for the image's /usr/bin/flotilla.
	program string
	// secrets is the directory that holds the files of all Secrets.
	secrets string
}

func newKubelet(t *testing.T, namespace string) *kubelet {
	t.Helper()
	if os.Getenv(insideEnv) == "" {
		t.Skip("SKIPPED helm with real processes: " + obstacleToPods())
	}
	program := os.Getenv("FLOTILLA_BIN")
	if program == "" {
		program = "../../../bin/flotilla"
	}
	program, err := filepath.Abs(program)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(program); err != nil {
		t.Fatalf("%s: run make build first, or set FLOTILLA_BIN", err)
	}
	return &kubelet{t: t, network: newNetwork(t, namespace), program: program, secrets: t.TempDir()}
}

// container is a running container.
type container struct {
	name string
	ip   net.IP
	env  []string
	user string
	cmd  *exec.Cmd
	// exited is closed when the process has exited.
	exited chan struct{}

	// mu guards lines.
	mu    sync.Mutex
	lines []string
}

// containerScript prepares a container's file system and waits for its network. Its arguments are
// the volume, the program, the Secrets directory, the user, a path for an empty directory (or ""),
// and then the container's own arguments. It prints "box" when the file system is ready, and
// continues when it has read a line from its standard input.
const containerScript = `set -e
mount -t tmpfs none /var/lib
mkdir /var/lib/flotilla
mount --bind "$0" /var/lib/flotilla
touch /var/lib/program
mount --bind "$1" /var/lib/program
cp /etc/resolv.conf /var/lib
mount -t tmpfs none /etc
mv /var/lib/resolv.conf /etc
mkdir /etc/flotilla
mount --bind "$2" /etc/flotilla
user=$3
[ -z "$4" ] || mount -t tmpfs none "$4"
mount -o remount,bind,ro /
shift 4
echo box
read -r connected
exec setpriv --reuid="$user" --regid="$user" --clear-groups --no-new-privs --bounding-set=-all /var/lib/program "$@"`

// start starts a container of a pod with a new address.
func (k *kubelet) start(pod, volume string, spec corev1.PodSpec, c corev1.Container) (*container, error) {
	running := &container{name: pod, ip: k.network.allocateAddress(), user: strconv.FormatInt(*spec.SecurityContext.RunAsUser, 10), exited: make(chan struct{})}
	running.env = []string{"PATH=" + os.Getenv("PATH")}
	variables := make(map[string]string)
	expand := func(text string) string {
		return reference.ReplaceAllStringFunc(text, func(ref string) string {
			if value, ok := variables[ref[2:len(ref)-1]]; ok {
				return value
			}
			return ref
		})
	}
	for _, v := range c.Env {
		value := expand(v.Value)
		if v.ValueFrom != nil {
			switch path := v.ValueFrom.FieldRef.FieldPath; path {
			case "metadata.name":
				value = pod
			case "status.podIP":
				value = running.ip.String()
			case "metadata.labels['topology.kubernetes.io/zone']":
				value = "zone-" + pod[len(pod)-1:]
			default:
				return nil, fmt.Errorf("variable %s: the test does not know the field %s", v.Name, path)
			}
		}
		variables[v.Name] = value
		running.env = append(running.env, v.Name+"="+value)
	}
	tmpPath := ""
	for _, m := range c.VolumeMounts {
		if m.Name == "tmp" {
			tmpPath = m.MountPath
		}
	}
	args := []string{"--net", "--mount", "sh", "-c", containerScript, volume, k.program, k.secrets, running.user, tmpPath}
	for _, arg := range c.Args {
		args = append(args, expand(arg))
	}
	running.cmd = exec.Command("unshare", args...)
	running.cmd.Env = running.env
	stdin, err := running.cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	output, err := running.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	running.cmd.Stderr = running.cmd.Stdout
	if err := running.cmd.Start(); err != nil {
		return nil, err
	}
	k.t.Cleanup(func() {
		running.cmd.Process.Kill()
		<-running.exited
	})
	lines := bufio.NewScanner(output)
	lines.Buffer(nil, 1<<20)
	isUp := lines.Scan() && lines.Text() == "box"
	if !isUp {
		err = fmt.Errorf("preparing the file system of %s: %s", pod, lines.Text())
	} else if err = k.network.attach(running.cmd.Process.Pid, running.ip); err == nil {
		_, err = fmt.Fprintln(stdin)
	}
	if err != nil {
		running.cmd.Process.Kill()
	}
	go func() {
		for lines.Scan() {
			running.mu.Lock()
			running.lines = append(running.lines, lines.Text())
			running.mu.Unlock()
		}
		// The exit status is available in ProcessState.
		running.cmd.Wait()
		close(running.exited)
	}()
	return running, err
}

// reference matches a $(VARIABLE) in the arguments or the environment of a container.
var reference = regexp.MustCompile(`\$\([A-Za-z_]+\)`)

func (c *container) tail(n int) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return strings.Join(c.lines[max(0, len(c.lines)-n):], "\n")
}

// exec runs a command of the image in a running container.
func (c *container) exec(ctx context.Context, command ...string) (string, error) {
	if command[0] != "/usr/bin/flotilla" {
		return "", fmt.Errorf("the image has no %s", command[0])
	}
	args := append([]string{"--target", strconv.Itoa(c.cmd.Process.Pid), "--net", "--mount",
		"setpriv", "--reuid=" + c.user, "--regid=" + c.user, "--clear-groups", "/var/lib/program"}, command[1:]...)
	cmd := exec.CommandContext(ctx, "nsenter", args...)
	cmd.Env = c.env
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// pod is a pod of the StatefulSet.
type pod struct {
	*container
	kubelet *kubelet
	spec    corev1.PodSpec
	// ctx is canceled when the deletion of the pod begins.
	ctx        context.Context
	stopProbes context.CancelFunc

	// mu guards ready.
	mu    sync.Mutex
	ready bool
}

// runPod starts a pod and probes it until it is deleted.
func (k *kubelet) runPod(name, volume string, spec corev1.PodSpec) (*pod, error) {
	c, err := k.start(name, volume, spec, spec.Containers[0])
	if err != nil {
		return nil, err
	}
	p := &pod{container: c, kubelet: k, spec: spec}
	p.ctx, p.stopProbes = context.WithCancel(context.Background())
	go p.probe()
	return p, nil
}

// probe runs the probes as the kubelet does. The other probes start only after the startup probe
// has succeeded. A failing startup or liveness probe would kill the container, so it fails the
// test.
func (p *pod) probe() {
	c := p.spec.Containers[0]
	// failTestAtThreshold returns a done function for probeUntil that fails the test after too many failed probes.
	failTestAtThreshold := func(probe *corev1.Probe, stopOnSuccess bool) func(ok bool, failures int32) bool {
		return func(ok bool, failures int32) bool {
			if failures >= max(probe.FailureThreshold, 3) {
				p.kubelet.t.Errorf("%s would be killed: %d times no answer from %s", p.name, failures, probe.HTTPGet.Path)
				p.stopProbes()
			}
			return ok && stopOnSuccess
		}
	}
	if !p.probeUntil(c.StartupProbe, failTestAtThreshold(c.StartupProbe, true /* stopOnSuccess */)) {
		return
	}
	go p.probeUntil(c.LivenessProbe, failTestAtThreshold(c.LivenessProbe, false /* stopOnSuccess */))
	p.probeUntil(c.ReadinessProbe, func(ok bool, failures int32) bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		staysReady := p.ready && failures < c.ReadinessProbe.FailureThreshold
		p.ready = ok || staysReady
		return false
	})
}

// probeUntil repeats a probe until the function done returns true. It returns false if the pod is
// deleted first. failures counts the failures since the last success.
func (p *pod) probeUntil(probe *corev1.Probe, done func(ok bool, failures int32) bool) bool {
	// Probing more often than configured shortens the test.
	const speedUp = 4
	failures := int32(0)
	for {
		ok := p.probeOnce(probe)
		if p.ctx.Err() != nil {
			return false
		}
		failures++
		if ok {
			failures = 0
		}
		if done(ok, failures) {
			return true
		}
		select {
		case <-time.After(time.Duration(probe.PeriodSeconds) * time.Second / speedUp):
		case <-p.ctx.Done():
			return false
		}
	}
}

func (p *pod) probeOnce(probe *corev1.Probe) bool {
	port := 0
	for _, containerPort := range p.spec.Containers[0].Ports {
		if containerPort.Name == probe.HTTPGet.Port.StrVal {
			port = int(containerPort.ContainerPort)
		}
	}
	client := http.Client{
		Timeout: max(time.Duration(probe.TimeoutSeconds)*time.Second, time.Second),
		// The kubelet does not verify certificates either.
		Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}},
	}
	url := strings.ToLower(string(probe.HTTPGet.Scheme)) + "://" + net.JoinHostPort(p.ip.String(), strconv.Itoa(port)) + probe.HTTPGet.Path
	request, err := http.NewRequestWithContext(p.ctx, http.MethodGet, url, nil)
	if err != nil {
		return false
	}
	response, err := client.Do(request)
	if err != nil {
		return false
	}
	response.Body.Close()
	return response.StatusCode >= 200 && response.StatusCode < 400
}

func (p *pod) isReady() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.ready
}

// delete stops the pod as Kubernetes does, with preStop and SIGTERM. The test fails if SIGKILL is
// needed after the grace period.
func (p *pod) delete() {
	p.stopProbes()
	graceCtx, cancel := context.WithTimeout(context.Background(), time.Duration(*p.spec.TerminationGracePeriodSeconds)*time.Second)
	defer cancel()
	if out, err := p.exec(graceCtx, p.spec.Containers[0].Lifecycle.PreStop.Exec.Command...); err != nil {
		p.kubelet.t.Errorf("preStop of %s: %v: %s", p.name, err, out)
	}
	p.cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-p.exited:
		if code := p.cmd.ProcessState.ExitCode(); code != 0 {
			p.kubelet.t.Errorf("%s exited with status %d:\n%s", p.name, code, p.tail(5))
		}
	case <-graceCtx.Done():
		p.cmd.Process.Kill()
		p.kubelet.t.Errorf("%s did not end within its grace period", p.name)
	}
}
