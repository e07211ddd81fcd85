package test

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// kubernetes simulates a namespace with one release of the chart.
type kubernetes struct {
	t       *testing.T
	kubelet *kubelet
	release release
	objects *objects
	// volumes is the directory that holds each pod's volume. Volumes are never deleted.
	volumes string

	// stopSetup cancels the setup job of the latest revision, and setupResult receives that job's
	// result.
	stopSetup   context.CancelFunc
	setupResult chan error

	// mu guards pods.
	mu   sync.Mutex
	pods map[int]*pod
}

func newKubernetes(t *testing.T, name, namespace string) *kubernetes {
	k := &kubernetes{t: t, kubelet: newKubelet(t, namespace), release: release{name: name, namespace: namespace}, volumes: t.TempDir(), pods: make(map[int]*pod)}
	t.Cleanup(func() {
		for _, p := range k.allPods() {
			p.stopProbes()
			if t.Failed() {
				t.Logf("last lines of %s:\n%s", p.name, p.tail(15))
			}
		}
	})
	return k
}

func (k *kubernetes) allPods() (pods []*pod) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for i := range 1000 {
		if p := k.pods[i]; p != nil {
			pods = append(pods, p)
		}
	}
	return pods
}

// helm installs or upgrades the release, as "helm --wait --wait-for-jobs" does.
func (k *kubernetes) helm(values string) error {
	k.release.values = values
	k.release.revision++
	k.release.currentReplicas = int32(len(k.allPods()))
	o, err := k.release.render()
	if err != nil {
		return err
	}
	if k.release.revision > 1 && strings.Contains(o.drain.Annotations["helm.sh/hook"], "pre-upgrade") {
		if err := k.runJob(context.Background(), o.drain); err != nil {
			return fmt.Errorf("pre-upgrade hooks failed: %w", err)
		}
	}
	k.objects = o
	if k.stopSetup != nil {
		// Helm deletes the old job, because it is not part of the new revision.
		k.stopSetup()
		<-k.setupResult
	}
	ctx, cancel := context.WithCancel(context.Background())
	k.stopSetup, k.setupResult = cancel, make(chan error, 1)
	done := k.setupResult
	go func() { done <- k.runJob(ctx, o.setup) }()
	k.reconcile()
	err = <-done
	// Refill the channel, because the next upgrade waits for this job again.
	done <- nil
	return err
}

// reconcile imitates the StatefulSet controller with the policy Parallel. It creates and
// deletes pods concurrently. Then it replaces outdated pods from the highest ordinal down,
// and waits for each to become ready.
func (k *kubernetes) reconcile() {
	want := int(*k.objects.nodes.Spec.Replicas)
	var changes sync.WaitGroup
	for i := range want {
		if k.pods[i] == nil {
			changes.Go(func() { k.startPod(i) })
		}
	}
	for _, p := range k.allPods() {
		if i := ordinal(p.name); i >= want {
			changes.Go(func() { k.deletePod(i) })
		}
	}
	changes.Wait()
	for i := want - 1; i >= 0; i-- {
		if !reflect.DeepEqual(k.pod(i).spec, k.objects.nodes.Spec.Template.Spec) {
			k.deletePod(i)
			k.startPod(i)
		}
		k.waitReady(i)
	}
}

func ordinal(pod string) int {
	i, _ := strconv.Atoi(pod[strings.LastIndex(pod, "-")+1:])
	return i
}

func (k *kubernetes) pod(i int) *pod {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.pods[i]
}

func (k *kubernetes) startPod(i int) {
	name := fmt.Sprintf("%s-%d", k.objects.nodes.Name, i)
	volume := filepath.Join(k.volumes, name)
	spec := k.objects.nodes.Spec.Template.Spec
	if err := os.MkdirAll(volume, 0o755); err != nil {
		k.t.Error(err)
		return
	}
	if err := os.Chown(volume, int(*spec.SecurityContext.RunAsUser), int(*spec.SecurityContext.FSGroup)); err != nil {
		k.t.Error(err)
		return
	}
	p, err := k.kubelet.runPod(name, volume, spec)
	if err != nil {
		k.t.Error(err)
		return
	}
	k.mu.Lock()
	k.pods[i] = p
	k.mu.Unlock()
	k.publish()
}

func (k *kubernetes) deletePod(i int) {
	p := k.pod(i)
	k.mu.Lock()
	delete(k.pods, i)
	k.mu.Unlock()
	k.publish()
	p.delete()
	k.kubelet.network.set(p.name + "." + k.objects.peers.Name)
}

// publish updates the DNS records of the services.
func (k *kubernetes) publish() {
	var ready, all []net.IP
	for _, p := range k.allPods() {
		k.kubelet.network.set(p.name+"."+k.objects.peers.Name, p.ip)
		all = append(all, p.ip)
		if p.isReady() {
			ready = append(ready, p.ip)
		}
	}
	peers := ready
	if k.objects.peers.Spec.PublishNotReadyAddresses {
		peers = all
	}
	k.kubelet.network.set(k.objects.peers.Name, peers...)
	k.kubelet.network.set(k.objects.clients.Name, ready...)
}

func (k *kubernetes) waitReady(i int) {
	p := k.pod(i)
	wait.For(k.t, p.name+" is ready", p.isReady)
	k.publish()
}

// runJob runs the containers of a job in order, and retries them up to the job's backoff
// limit.
func (k *kubernetes) runJob(ctx context.Context, job batchv1.Job) error {
	spec := job.Spec.Template.Spec
	for _, c := range append(spec.InitContainers, spec.Containers...) {
		for failures := int32(0); ; {
			text, err := k.runOnce(ctx, job.Name, spec, c)
			if err == nil {
				break
			}
			failures++
			if failures > *job.Spec.BackoffLimit || ctx.Err() != nil {
				return fmt.Errorf("job %s: %w: %s", job.Name, err, text)
			}
			// Kubernetes would wait at least 10 seconds.
			time.Sleep(time.Second)
		}
	}
	return nil
}

func (k *kubernetes) runOnce(ctx context.Context, name string, spec corev1.PodSpec, c corev1.Container) (string, error) {
	process, err := k.kubelet.start(name, k.t.TempDir(), spec, c)
	if err != nil {
		return "", err
	}
	select {
	case <-process.exited:
	case <-ctx.Done():
		process.cmd.Process.Kill()
		<-process.exited
	}
	if code := process.cmd.ProcessState.ExitCode(); code != 0 {
		return process.tail(5), fmt.Errorf("container %s exited with status %d", c.Name, code)
	}
	return process.tail(5), nil
}
