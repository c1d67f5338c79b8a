package clients

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/canonical/go-dqlite/v3/client"

	"ringlite.invalid/clients/nodes"
)

// The cluster has users, who are known by the names in their certificates.
func TestAClientWithACertificateOutlivesTheLeader(t *testing.T) {
	directory := t.TempDir()
	file := func(name string) string { return filepath.Join(directory, name) }
	makes := exec.Command(os.Getenv("RINGLITE"), "certificates", directory, "--host", "127.0.0.1",
		"--client", "app", "--client", "root", "--client", "other")
	if output, err := makes.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	certificate := func(name string) tls.Certificate {
		pair, err := tls.LoadX509KeyPair(file("client-"+name+".pem"), file("client-"+name+".key"))
		if err != nil {
			t.Fatal(err)
		}
		return pair
	}
	authority, err := os.ReadFile(file("ca.pem"))
	if err != nil {
		t.Fatal(err)
	}
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(authority)
	dial := func(certificates ...tls.Certificate) client.DialFunc {
		config := &tls.Config{RootCAs: trusted, Certificates: certificates}
		return client.DialFuncWithTLS(client.DefaultDialFunc, config)
	}

	before := nodes.Dial
	t.Cleanup(func() { nodes.Dial, nodes.Arguments = before, nil })
	nodes.Dial = dial(certificate("app"))
	nodes.Arguments = []string{
		"--tls-ca", file("ca.pem"),
		"--tls-cert", file("127.0.0.1.pem"),
		"--tls-key", file("127.0.0.1.key"),
		"--tls-require-client-cert",
	}
	cluster := own(t, 3)
	leader, _, err := cluster.Leader(patient(t))
	if err != nil {
		t.Fatal(err)
	}
	leader.Close()
	addresses, err := cluster.Store.Get(patient(t))
	if err != nil {
		t.Fatal(err)
	}
	for _, user := range [][]string{{"root"}, {"app", "--grant", "read,write,schema,create"}} {
		arguments := append([]string{"user", "add", addresses[0].Address}, user...)
		arguments = append(arguments, "--tls-ca", file("ca.pem"),
			"--tls-cert", file("client-root.pem"), "--tls-key", file("client-root.key"))
		if output, err := exec.Command(os.Getenv("RINGLITE"), arguments...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, output)
		}
	}
	db := open(t, cluster, "protected.db")
	run(t, db, "CREATE TABLE t (a)")
	run(t, db, "INSERT INTO t VALUES (1)")
	leader, node, err := cluster.Leader(patient(t))
	if err != nil {
		t.Fatal(err)
	}
	leader.Close()
	node.End(syscall.SIGKILL)
	run(t, db, "INSERT INTO t VALUES (2)")

	for name, dial := range map[string]client.DialFunc{
		"no certificate":             dial(),
		"no TLS":                     before,
		"the certificate of no user": dial(certificate("other")),
	} {
		ctx, done := context.WithTimeout(patient(t), 2*time.Second)
		stranger, err := client.FindLeader(ctx, cluster.Store, client.WithDialFunc(dial))
		done()
		if err == nil {
			stranger.Close()
			t.Errorf("a client with %s was served", name)
		}
	}
}
