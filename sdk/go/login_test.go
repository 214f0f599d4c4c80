package concur_test

import (
	"cmp"
	"path"
	"strings"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"concur"
	"concur/adminpb"
)

func TestPasswordOutranksCertificateOnceAuthIsEnabled(t *testing.T) {
	var isProtected atomic.Bool
	users := make(chan string, 2)
	// The mock identifies a caller as a node does when the connection has a certificate.
	member := startNode(t, func(stream grpc.ServerStream, call int32) error {
		method, _ := grpc.MethodFromServerStream(stream)
		headers, _ := metadata.FromIncomingContext(stream.Context())
		switch name := path.Base(method); {
		case !isProtected.Load() && name == "Authenticate":
			return rpctypes.ErrGRPCAuthNotEnabled
		case !isProtected.Load():
		case name == "Authenticate":
			return stream.SendMsg(&pb.AuthenticateResponse{Token: "ada"})
		case name == "Login":
			return stream.SendMsg(&adminpb.LoginResponse{Token: "ada"})
		case headers["token"] == nil && headers["grpcgateway-accept"] != nil:
			return reject(stream, rpctypes.ErrGRPCUserEmpty)
		default:
			users <- cmp.Or(strings.Join(headers["token"], ""), "the certificate's user")
		}
		return succeed(stream, call)
	})
	config := clientv3.Config{Endpoints: []string{member.url}, Username: "ada", Password: "secret", Logger: zap.NewNop()}
	cluster, err := concur.Connect(t.Context(), config)
	check(t, err)
	defer cluster.Close()
	client, err := cluster.Namespace(t.Context(), "orders")
	check(t, err)

	for _, protection := range []bool{false, true} {
		isProtected.Store(protection)
		_, err = client.Put(t.Context(), "k", "v")
		check(t, err)
		_, err = cluster.Admin.ListNodes(t.Context(), &adminpb.ListNodesRequest{})
		check(t, err)
	}
	if writer, administrator := <-users, <-users; writer != "ada" || administrator != "ada" {
		t.Fatalf("the put was made as %s, and the listing as %s", writer, administrator)
	}
}

func TestMistypedNamespaceGetsNoLogin(t *testing.T) {
	refuseNamespace := func(_ any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
		if path.Base(info.FullMethod) == "Locate" {
			return reject(stream, status.Error(codes.NotFound, "there is no namespace `ordres`"), "concur-cause", "unknown_namespace")
		}
		return handle(nil, stream)
	}
	seed := startNode(t, succeed, grpc.StreamInterceptor(refuseNamespace))
	config := clientv3.Config{Endpoints: []string{seed.url}, Username: "ada", Password: "secret", Logger: zap.NewNop()}
	cluster, err := concur.ConnectLazy(config)
	check(t, err)
	defer cluster.Close()

	client, err := cluster.Namespace(t.Context(), "ordres")
	check(t, err)
	_, putError := client.Put(t.Context(), "k", "v")
	_, receiptError := cluster.Admin.GetReceipt(t.Context(), &adminpb.GetReceiptRequest{Namespace: "ordres"})
	if putError == nil || receiptError == nil || seed.calls.Load() != 0 {
		t.Fatal(putError, receiptError, seed.calls.Load())
	}
}
