package test

import (
	"bufio"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"helm.sh/helm/v4/pkg/chart/v2/lint"
	"helm.sh/helm/v4/pkg/chart/v2/lint/support"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/validation"
)

func newReader(text string) *bufio.Reader { return bufio.NewReader(strings.NewReader(text)) }

func TestLint(t *testing.T) {
	for _, m := range lint.RunAll("..", map[string]any{"insecure": true}, "default").Messages {
		if m.Severity > support.InfoSev {
			t.Error(m)
		}
	}
}

// The chart must install the Flotilla release that it ships with.
func TestVersion(t *testing.T) {
	source, err := os.ReadFile("../../../internal/base/version/version.go")
	if err != nil {
		t.Fatal(err)
	}
	chart, err := loader.LoadDir("..")
	if err != nil {
		t.Fatal(err)
	}
	version := chart.Metadata.AppVersion
	if !strings.Contains(string(source), `const Number = "`+version+`"`) || chart.Metadata.Version != version || chart.Values["image"] != "flotilla:"+version {
		t.Errorf("the chart %s installs release %s from image %s, which differs from internal/base/version", chart.Metadata.Version, version, chart.Values["image"])
	}
}

// The chart and the Containerfile must agree on the program's path, the user and the volume.
func TestImage(t *testing.T) {
	image, err := os.ReadFile("../../Containerfile")
	if err != nil {
		t.Fatal(err)
	}
	spec := mustRender(t, release{name: "flotilla"}).nodes.Spec.Template.Spec
	mounts := spec.Containers[0].VolumeMounts
	for _, line := range []string{
		fmt.Sprintf(`ENTRYPOINT ["%s"]`, spec.Containers[0].Lifecycle.PreStop.Exec.Command[0]),
		fmt.Sprintf("USER %d:%d", *spec.SecurityContext.RunAsUser, *spec.SecurityContext.RunAsGroup),
		"VOLUME " + mounts[len(mounts)-1].MountPath,
	} {
		if !strings.Contains(string(image), line+"\n") {
			t.Errorf("deploy/Containerfile has no line %s", line)
		}
	}
}

// For every release name, Kubernetes must accept the object names, and the selectors must match only that
// release's nodes.
func TestNames(t *testing.T) {
	for _, name := range []string{"flotilla", "prod", "my-flotilla-2", "a.b", strings.Repeat("r", 53), strings.Repeat("r", 51) + "-r", "x-" + strings.Repeat("flotilla", 6)} {
		o := mustRender(t, release{name: name, namespace: strings.Repeat("n", 63), revision: 12345, values: "replicas: 40"})
		for _, object := range []string{o.clients.Name, o.peers.Name} {
			if problems := validation.IsDNS1035Label(object); len(problems) > 0 {
				t.Errorf("release %s: service %s: %v", name, object, problems)
			}
		}
		// Kubernetes appends a hyphen and up to 10 characters to the StatefulSet's name, in a label of each pod.
		for _, label := range []string{o.nodes.Name + "-0123456789", o.setup.Name, o.drain.Name} {
			if problems := validation.IsValidLabelValue(label); len(problems) > 0 {
				t.Errorf("release %s: label %s: %v", name, label, problems)
			}
		}
		if o.nodes.Spec.ServiceName != o.peers.Name {
			t.Errorf("release %s: the service of the StatefulSet is %s, and the chart has %s", name, o.nodes.Spec.ServiceName, o.peers.Name)
		}
		labels := o.nodes.Spec.Template.Labels
		for what, selector := range map[string]map[string]string{
			"clients": o.clients.Spec.Selector, "peers": o.peers.Spec.Selector,
			"budget": o.budget.Spec.Selector.MatchLabels, "nodes": o.nodes.Spec.Selector.MatchLabels,
		} {
			if !reflect.DeepEqual(selector, labels) || labels["app.kubernetes.io/instance"] != name {
				t.Errorf("release %s: %s select %v, but the pods have %v", name, what, selector, labels)
			}
		}
		if reflect.DeepEqual(o.setup.Spec.Template.Labels, labels) || o.setup.Spec.Template.Labels["app.kubernetes.io/component"] != "" {
			t.Errorf("release %s: the services select the pods of jobs", name)
		}
	}
	if _, err := (release{name: "1st-flotilla"}).render(); err == nil || !strings.Contains(err.Error(), "want a letter at the beginning") {
		t.Errorf("a release name that is not a valid service name: got error %v, want a refusal", err)
	}
}

// Invalid values must be refused with a message that names them. Cases that want "" are valid, and must be accepted.
func TestRefusedValues(t *testing.T) {
	for values, want := range map[string]string{
		"replicas: 2":                      "replicas 2: want at least 3 nodes, one for each copy",
		"replicas: '5'":                    "/replicas",
		"replicas: 0":                      "/replicas",
		"copies: 2":                        "/copies",
		"shards: 1000":                     "/shards",
		"groups: 0":                        "/groups",
		"storage: 10 GB":                   "/storage",
		"storage: -1":                      "/storage",
		"image: 0.2":                       "/image",
		"spread: {zone: Never}":            "/spread/zone",
		"extraArgs: [pprof]":               "/extraArgs/0",
		"extraArgs: --pprof":               "/extraArgs",
		"secrets: tls":                     "/secrets",
		"secrets: []":                      "--set insecure=true",
		"insecure: false":                  "--set insecure=true",
		"insecure: 'false'":                "/insecure",
		"secrets: [tls]":                   "",
		"replica: 5":                       "replica",
		"resources: {limits: {cpu: 1}}":    "",
		"storage: 10737418240":             "",
		"storage: 1.5Ti":                   "",
		"replicas: 1\ncopies: 1":           "",
		"global: {x: y}":                   "",
		"storageClass: \"it's \\\"x\\\"\"": "",
	} {
		_, err := release{name: "flotilla", values: values}.render()
		wronglyRefused := want == "" && err != nil
		lacksError := want != "" && (err == nil || !strings.Contains(err.Error(), want))
		if wronglyRefused || lacksError {
			t.Errorf("values %s: got error %v, want %q", values, err, want)
		}
	}
}

func TestPodsDoNotCountTheCoresOfTheirHosts(t *testing.T) {
	for values, want := range map[string]string{
		"":                                   "2",
		"resources: {requests: {cpu: 500m}}": "500m",
		"resources: {requests: {cpu: 1}, limits: {cpu: 4}}": "", // The node follows its limit.
		"cores: 1.5\nresources: {limits: {cpu: 4}}":         "1.5",
	} {
		env := mustRender(t, release{name: "flotilla", values: values}).nodes.Spec.Template.Spec.Containers[0].Env
		got := ""
		if i := slices.IndexFunc(env, func(v corev1.EnvVar) bool { return v.Name == "FLOTILLA_CORES" }); i >= 0 {
			got = env[i].Value
		}
		if got != want {
			t.Errorf("%q: got %q cores, want %q", values, got, want)
		}
	}
}

// Releases of the same name in two namespaces must not mix.
func TestTheClusterNameHasTheNamespace(t *testing.T) {
	for values, want := range map[string]string{"": "data/flotilla", "clusterName: prod": "prod"} {
		env := mustRender(t, release{name: "flotilla", namespace: "data", values: values}).nodes.Spec.Template.Spec.Containers[0].Env
		if !slices.Contains(env, corev1.EnvVar{Name: "FLOTILLA_CLUSTER_NAME", Value: want}) {
			t.Errorf("%q: want the name %s in %v", values, want, env)
		}
	}
}

func TestValues(t *testing.T) {
	o := mustRender(t, release{name: "flotilla", values: `
replicas: 5
image: registry.example:5000/flotilla@sha256:0
storage: 1.5Ti
storageClass: "true"
resources: {limits: {memory: 2Gi}, requests: {cpu: 1}}
memory: 1.5Gi
secrets: [tls, gossip]
extraArgs: ["--pprof", "--resp-password-file=/etc/flotilla/it's \"x\": #1"]
`})
	node := o.nodes.Spec.Template.Spec.Containers[0]
	claim := o.nodes.Spec.VolumeClaimTemplates[0].Spec
	for what, c := range map[string]struct{ got, want any }{
		"replicas":      {*o.nodes.Spec.Replicas, int32(5)},
		"image":         {node.Image, "registry.example:5000/flotilla@sha256:0"},
		"image of jobs": {o.setup.Spec.Template.Spec.InitContainers[0].Image, node.Image},
		"storage":       {claim.Resources.Requests.Storage().String(), "1536Gi"},
		"storage class": {*claim.StorageClassName, "true"},
		"memory":        {node.Resources.Limits.Memory().String(), "2Gi"},
		"--memory":      {slices.Contains(node.Args, "--memory=1.5Gi"), true},
		"last flag":     {node.Args[len(node.Args)-1], `--resp-password-file=/etc/flotilla/it's "x": #1`},
		"scheme":        {node.ReadinessProbe.HTTPGet.Scheme, corev1.URISchemeHTTPS},
		"secrets":       {len(o.nodes.Spec.Template.Spec.Volumes[0].Projected.Sources), 2},
		"mounts":        {len(node.VolumeMounts), 3},
		"job's mounts":  {len(o.drain.Spec.Template.Spec.Containers[0].VolumeMounts), 2},
		"insecure":      {slices.Contains(node.Args, "--insecure"), false},
	} {
		if !reflect.DeepEqual(c.got, c.want) {
			t.Errorf("%s: %v, want %v", what, c.got, c.want)
		}
	}
	if plain := mustRender(t, release{name: "flotilla"}); plain.nodes.Spec.VolumeClaimTemplates[0].Spec.StorageClassName != nil {
		t.Error("the values name no storage class, but the volume claim does")
	}
}

// A value that probably lacks its unit must not stop an upgrade, so it only gets a warning.
func TestValuesWithoutAUnit(t *testing.T) {
	for values, want := range map[string]string{
		"storage: 10":                           "storage is 10, which means bytes",
		"storage: '0.5'":                        "storage is 0.5, which means bytes",
		"resources: {limits: {memory: 512}}":    "resources.limits.memory is 512, which means bytes",
		"resources: {requests: {memory: 512m}}": "resources.requests.memory is 512m, which means thousandths",
		"cores: 500":                            "cores is 500, which means whole cores",
		"":                                      "",
		"{storage: 10000000000, cores: 0.5, resources: {limits: {memory: 0.5Gi}}}": "",
	} {
		_, warning, _ := strings.Cut(mustRender(t, release{name: "flotilla", values: values}).notes, "WARNING: ")
		if !strings.HasPrefix(warning, want) || (want == "") != (warning == "") {
			t.Errorf("%q: got the warning %q, want %q", values, warning, want)
		}
	}
	for _, values := range []string{"memory: 0.8", "memory: '0.8'", "memory: '512'", "memory: 512m", "replicas: 3.5", "groups: 1.5"} {
		if _, err := (release{name: "flotilla", values: values}).render(); err == nil {
			t.Errorf("%q is accepted", values)
		}
	}
}

// Only the notes of an upgrade explain how to finish it.
func TestNotes(t *testing.T) {
	for revision, want := range map[int]bool{1: false, 2: true} {
		o := mustRender(t, release{name: "prod", namespace: "data", revision: revision})
		if strings.Contains(o.notes, "exec prod-flotilla-0 -- /usr/bin/flotilla upgrade finish") != want || !strings.Contains(o.notes, "job/"+o.setup.Name) {
			t.Errorf("the notes of revision %d must name the setup job, and mention upgrade finish: %t. They are:\n%s", revision, want, o.notes)
		}
	}
}

// Scaling must not restart the nodes that stay.
func TestScalingKeepsThePods(t *testing.T) {
	three, five := mustRender(t, release{name: "flotilla", values: "replicas: 3"}), mustRender(t, release{name: "flotilla", revision: 2, currentReplicas: 3, values: "replicas: 5"})
	if !reflect.DeepEqual(three.nodes.Spec.Template, five.nodes.Spec.Template) {
		t.Error("the pods of a cluster of 5 nodes differ from those of a cluster of 3")
	}
}

// The drain job runs before an upgrade only if the upgrade removes nodes, because an upgrade must be able
// to repair an unresponsive cluster. It runs before every rollback: Helm then uses the hook that was
// rendered for the target revision, when the later number of nodes was unknown.
func TestWhenTheDrainRuns(t *testing.T) {
	for _, test := range []struct {
		// currentReplicas is the size before an upgrade to 4 nodes. Zero means that Helm finds no StatefulSet.
		currentReplicas int32
		want            string
	}{{5, "pre-upgrade,pre-rollback"}, {4, "pre-rollback"}, {3, "pre-rollback"}, {0, "pre-upgrade,pre-rollback"}} {
		o := mustRender(t, release{name: "flotilla", revision: 2, currentReplicas: test.currentReplicas, values: "replicas: 4"})
		if got := o.drain.Annotations["helm.sh/hook"]; got != test.want {
			t.Errorf("from %d to 4 replicas the drain runs at %s, want %s", test.currentReplicas, got, test.want)
		}
	}
}

// TestOnePodOnAMachine checks that two pods never share a machine, no matter how many machines are
// drained.
func TestOnePodOnAMachine(t *testing.T) {
	for _, replicas := range []int{3, 5} {
		o := mustRender(t, release{name: "flotilla", values: fmt.Sprintf("replicas: %d", replicas)})
		for drained := range replicas {
			// pods counts the pods on each schedulable machine.
			pods := make([]int, replicas-drained)
			for range replicas {
				for machine := range pods {
					if fits(o.nodes.Spec.Template.Spec.TopologySpreadConstraints, pods, machine) {
						pods[machine]++
						break
					}
				}
			}
			if slices.Max(pods) > 1 {
				t.Errorf("%d pods with %d of %d machines drained: the pod counts of the other machines are %d, want at most 1 each", replicas, drained, replicas, pods)
			}
		}
	}
	// Kubernetes refuses minDomains with ScheduleAnyway.
	o := mustRender(t, release{name: "flotilla", values: "spread: {kubernetes.io/hostname: ScheduleAnyway}"})
	for _, c := range o.nodes.Spec.Template.Spec.TopologySpreadConstraints {
		if c.WhenUnsatisfiable == corev1.ScheduleAnyway && c.MinDomains != nil {
			t.Errorf("minDomains of %s is %d, want it unset with ScheduleAnyway", c.TopologyKey, *c.MinDomains)
		}
	}
}

// fits reports whether the Kubernetes scheduler would put one more pod on a machine.
func fits(constraints []corev1.TopologySpreadConstraint, pods []int, machine int) bool {
	for _, c := range constraints {
		if c.TopologyKey != corev1.LabelHostname || c.WhenUnsatisfiable != corev1.DoNotSchedule {
			continue
		}
		podsMin := slices.Min(pods)
		if c.MinDomains != nil && len(pods) < int(*c.MinDomains) {
			podsMin = 0
		}
		return pods[machine]+1-podsMin <= int(c.MaxSkew)
	}
	return true
}

// TestBrokenPodsAreUnready checks that the disruption budget notices a broken node within a minute.
func TestBrokenPodsAreUnready(t *testing.T) {
	probe := mustRender(t, release{name: "flotilla"}).nodes.Spec.Template.Spec.Containers[0].ReadinessProbe
	if seconds := probe.PeriodSeconds * probe.FailureThreshold; seconds < 10 || seconds > 60 {
		t.Errorf("a pod becomes unready after %d s; want 10 to 60 s, so that an election does not make it unready but a broken node does", seconds)
	}
}

// TestArgoJobs checks that Argo CD deletes an old job before it creates the new one. Under Argo CD a
// job's name never changes, and jobs are immutable.
func TestArgoJobs(t *testing.T) {
	o := mustRender(t, release{name: "flotilla"})
	for name, annotations := range map[string]map[string]string{o.setup.Name: o.setup.Annotations, o.drain.Name: o.drain.Annotations} {
		if !strings.Contains(annotations["argocd.argoproj.io/hook-delete-policy"], "BeforeHookCreation") {
			t.Errorf("job %s lacks the delete policy BeforeHookCreation; its annotations are %v", name, annotations)
		}
	}
	// A PostSync hook would deadlock, because the pods become ready only after the setup job has run.
	if hook := o.setup.Annotations["argocd.argoproj.io/hook"]; hook != "Sync" {
		t.Errorf("the job that creates the cluster has the hook %q, want Sync", hook)
	}
}
