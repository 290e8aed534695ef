// Command objects derives files from the Go types of Kubernetes. See docs/internals/kubernetes-objects.md.
//
//	objects table          prints src/base/kubernetes/schema.txt
//	objects samples DIR    writes objects of every kind as protobuf and CBOR, each beside its JSON
package main

import (
	"fmt"
	"log"
	"maps"
	"os"
	"reflect"
	"strings"

	admissionv1 "k8s.io/api/admission/v1"
	admissionv1beta1 "k8s.io/api/admission/v1beta1"
	discoveryv2 "k8s.io/api/apidiscovery/v2"
	discoveryv2beta1 "k8s.io/api/apidiscovery/v2beta1"
	imagepolicyv1alpha1 "k8s.io/api/imagepolicy/v1alpha1"
	extensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	extensionsv1beta1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1beta1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	client "k8s.io/client-go/kubernetes/scheme"
	registrationv1 "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1"
	registrationv1beta1 "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1beta1"
)

func main() {
	log.SetFlags(0)
	scheme := runtime.NewScheme()
	groups := runtime.NewSchemeBuilder(
		client.AddToScheme, admissionv1.AddToScheme, admissionv1beta1.AddToScheme, discoveryv2.AddToScheme,
		discoveryv2beta1.AddToScheme, imagepolicyv1alpha1.AddToScheme, extensionsv1.AddToScheme,
		extensionsv1beta1.AddToScheme, registrationv1.AddToScheme, registrationv1beta1.AddToScheme,
	)
	must(groups.AddToScheme(scheme))
	switch {
	case len(os.Args) == 2 && os.Args[1] == "table":
		fmt.Print(table(kinds(scheme)))
	case len(os.Args) == 3 && os.Args[1] == "samples":
		writeSamples(scheme, os.Args[2])
	default:
		log.Fatal("usage: objects table | objects samples DIR")
	}
}

// kinds returns the kinds of the table. Lists are never stored, nor are the options that every group repeats.
func kinds(scheme *runtime.Scheme) map[schema.GroupVersionKind]reflect.Type {
	found := maps.Clone(scheme.AllKnownTypes())
	maps.DeleteFunc(found, func(kind schema.GroupVersionKind, t reflect.Type) bool {
		_, hasItems := t.FieldByName("Items")
		isRepeated := kind.Group != "" && t.PkgPath() == reflect.TypeFor[metav1.Status]().PkgPath()
		isList := hasItems && strings.HasSuffix(kind.Kind, "List")
		return isList || isRepeated || kind.Version == runtime.APIVersionInternal
	})
	return found
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
