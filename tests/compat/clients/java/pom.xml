<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- What Suite.java needs; `run` has Maven put it into one folder. -->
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
