package test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"helm.sh/helm/v4/pkg/chart/common"
	"helm.sh/helm/v4/pkg/chart/common/util"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/engine"
	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	utilyaml "k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/client-go/dynamic"
	"sigs.k8s.io/yaml"
)

// release is one run of helm install, upgrade or rollback.
type release struct {
	name      string
	namespace string
	// revision defaults to 1.
	revision int
	// currentReplicas is the current number of replicas of the StatefulSet, or 0 if it does not
	// exist.
	currentReplicas int32
	// values holds the values that override the chart's defaults, in YAML. Unless they have secrets, insecure defaults
	// to true.
	values string
}

// objects are the Kubernetes objects that the chart renders for a release.
type objects struct {
	nodes   appsv1.StatefulSet
	clients corev1.Service
	peers   corev1.Service
	budget  policyv1.PodDisruptionBudget
	setup   batchv1.Job
	drain   batchv1.Job
	notes   string
}

// render validates the values and renders the chart, as Helm does. It rejects fields
// that Kubernetes does not know.
func (r release) render() (*objects, error) {
	chart, err := loader.LoadDir("..")
	if err != nil {
		return nil, err
	}
	overrides := make(map[string]any)
	if err := yaml.Unmarshal([]byte(r.values), &overrides); err != nil {
		return nil, err
	}
	if overrides["secrets"] == nil && overrides["insecure"] == nil {
		overrides["insecure"] = true
	}
	r.revision = max(r.revision, 1)
	if r.namespace == "" {
		r.namespace = "default"
	}
	values, err := util.ToRenderValues(chart, overrides, common.ReleaseOptions{
		Name: r.name, Namespace: r.namespace, Revision: r.revision, IsInstall: r.revision == 1, IsUpgrade: r.revision > 1,
	}, common.DefaultCapabilities)
	if err != nil {
		return nil, err
	}
	files, err := engine.RenderWithClientProvider(chart, values, liveStatefulSet{replicas: int64(r.currentReplicas)})
	if err != nil {
		return nil, err
	}
	o := new(objects)
	for path, text := range files {
		if strings.HasSuffix(path, "NOTES.txt") {
			o.notes = text
			continue
		}
		if err := o.add(text); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
	}
	return o, nil
}

// add decodes the YAML documents in the text of a rendered file, and stores each in its field of o.
func (o *objects) add(fileText string) error {
	documents := utilyaml.NewYAMLReader(newReader(fileText))
	for {
		document, err := documents.Read()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		var head struct {
			metav1.TypeMeta   `json:",inline"`
			metav1.ObjectMeta `json:"metadata"`
		}
		if err := yaml.Unmarshal(document, &head); err != nil {
			return fmt.Errorf("%w in:\n%s", err, document)
		}
		var target any
		switch {
		case head.Kind == "":
			// The document has only comments.
			continue
		case head.Kind == "StatefulSet":
			target = &o.nodes
		case head.Kind == "Service" && strings.HasSuffix(head.Name, "-peers"):
			target = &o.peers
		case head.Kind == "Service":
			target = &o.clients
		case head.Kind == "PodDisruptionBudget":
			target = &o.budget
		case head.Kind == "Job" && strings.HasSuffix(head.Name, "-drain"):
			target = &o.drain
		case head.Kind == "Job":
			target = &o.setup
		default:
			return fmt.Errorf("the test does not know objects of kind %q", head.Kind)
		}
		if err := yaml.UnmarshalStrict(document, target); err != nil {
			return fmt.Errorf("%s %s: %w", head.Kind, head.Name, err)
		}
	}
}

// liveStatefulSet implements Helm's lookup function for the existing StatefulSet.
type liveStatefulSet struct {
	dynamic.NamespaceableResourceInterface
	replicas int64
}

func (r liveStatefulSet) GetClientFor(_, _ string) (dynamic.NamespaceableResourceInterface, bool, error) {
	return r, true, nil
}

func (r liveStatefulSet) Namespace(string) dynamic.ResourceInterface { return r }

func (r liveStatefulSet) Get(_ context.Context, name string, _ metav1.GetOptions, _ ...string) (*unstructured.Unstructured, error) {
	if r.replicas == 0 {
		return nil, apierrors.NewNotFound(schema.GroupResource{Resource: "statefulsets"}, name)
	}
	return &unstructured.Unstructured{Object: map[string]any{"spec": map[string]any{"replicas": r.replicas}}}, nil
}

func mustRender(t *testing.T, r release) *objects {
	t.Helper()
	o, err := r.render()
	if err != nil {
		t.Fatal(err)
	}
	return o
}
