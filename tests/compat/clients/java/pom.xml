<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- The dependencies of Suite.java. run.sh copies them into one directory with Maven. -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>concur.ci</groupId>
  <artifactId>clients</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>io.etcd</groupId>
      <artifactId>jetcd-core</artifactId>
      <version>0.8.5</version>
    </dependency>
  </dependencies>
</project>
